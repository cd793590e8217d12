"""Searches the files that Granary has written for a text, also in what is compressed."""

import os
import pathlib
import re
import zlib

import pyarrow as pa
import pyarrow.parquet as pq

# They sort first and last, so that they are among the statistics in the log.
PERSON, OTHER = "0-erased-7f3a9c51", "zz-kept-2b8e40d6"
SECRET = "secret-of-the-person"


def avro_blocks(data):
    """The decompressed blocks of a file. Each begins with two variable-length numbers, and ends with the file's marker."""
    blocks = (re.sub(rb"^([\x80-\xff]*[\x00-\x7f]){2}", b"", block) for block in data.split(data[-16:])[1:-1])
    return b"".join(zlib.decompress(block, -zlib.MAX_WBITS) for block in blocks)


def zstd(data):
    return pa.input_stream(pa.py_buffer(data), compression="zstd").read()


def backup_frames(data):
    """The decompressed frames of an object of the backup, which may be unfinished. Each follows its length and checksum."""
    frames, at = [], 8
    while 0 < (length := int.from_bytes(data[at:at + 4], "little")) <= len(data) - at - 12:
        at += 12 + length
        frames.append(zstd(data[at - length:at]))
    return b"".join(frames)


def saved_rows(data):
    """The values in the object of a saved training set. Each Arrow stream follows its length and checksum."""
    rows, at = [], 0
    while 0 < (length := int.from_bytes(data[at:at + 8], "little")) <= len(data) - at - 12:
        at += 12 + length
        rows += pa.ipc.open_stream(data[at - length:at]).read_all().to_pylist()
    return str(rows).encode()


def content(path):
    """The bytes of a file, and what is compressed in them."""
    data = path.read_bytes()
    if data.startswith(b"PAR1") and data[4:].endswith(b"PAR1"):
        return data + str(pq.read_table(pa.BufferReader(data)).to_pylist()).encode()
    if data.startswith(b"\x28\xb5\x2f\xfd"):
        return zstd(data)
    if path.parent.match("training-sets/rows"):
        return saved_rows(data)
    if data.startswith(b"GRBACKP"):
        return data + backup_frames(data)
    return data + avro_blocks(data) if data.startswith(b"Obj\x01") else data


def files_with(directory, text):
    """The files and directories that have a text in their name or content."""
    def has(path):
        try:
            return text in path.name or path.is_file() and text.encode() in content(path)
        except FileNotFoundError:
            return False

    paths = (pathlib.Path(parent, name) for parent, *names in os.walk(directory) for name in sum(names, []))
    return sorted(str(path.relative_to(directory)) for path in paths if has(path))
