"""Generates the descriptors, modules and type stubs in `granary_client/wire` from the .proto files.

Run it after each change of a .proto file: `python scripts/generate_wire.py`. It needs the version of grpcio-tools that
`pyproject.toml` names, because another one may write other stubs. A test fails if the files are out of date.
"""

from __future__ import annotations

import re
import sys
import tempfile
from importlib import resources
from pathlib import Path

from grpc_tools import protoc

PYTHON = Path(__file__).resolve().parents[1]
WIRE = PYTHON / "granary_client" / "wire"
PROTO = PYTHON.parent / "proto"
FILES = ["feature_store", "query", "jobs", "access", "quotas", "sources"]
MODULE = '''"""Messages of `proto/granary/v1/{name}.proto`. The types are in the generated `{name}.pyi`."""

from ._load import definitions

globals().update(definitions("granary/v1/{name}.proto"))
'''


def generate() -> dict[str, bytes]:
    """Returns the content of each generated file by its name."""
    with tempfile.TemporaryDirectory() as directory:
        descriptors = Path(directory, "descriptors.bin")
        includes = [f"-I{PROTO}", f"-I{resources.files('grpc_tools') / '_proto'}"]
        outputs = [f"--pyi_out={directory}", f"--descriptor_set_out={descriptors}"]
        sources = [f"granary/v1/{name}.proto" for name in FILES]
        if protoc.main(["protoc", *includes, *outputs, *sources]) != 0:
            raise SystemExit("protoc failed")
        stubs = {f"{name}.pyi": Path(directory, f"granary/v1/{name}_pb2.pyi").read_bytes() for name in FILES}
        stubs = {
            name: re.sub(rb"from granary.v1 import (\w+)_pb2", rb"from . import \1", it) for name, it in stubs.items()
        }
        modules = {f"{name}.py": MODULE.format(name=name).encode() for name in FILES}
        return {"descriptors.bin": descriptors.read_bytes(), **stubs, **modules}


if __name__ == "__main__":
    for name, content in generate().items():
        WIRE.joinpath(name).write_bytes(content)
        print(WIRE / name, file=sys.stderr)
