"""Messages of Arrow Flight, made by hand: the server's reflection does not describe them."""

import pyarrow as pa
from secured import encode

FLIGHT = "arrow.flight.protocol.FlightService"


def field(number, value):
    """A protobuf field with bytes or a text."""
    def varint(rest):
        return bytes([rest]) if rest < 128 else bytes([rest & 127 | 128]) + varint(rest >> 7)

    value = value.encode() if isinstance(value, str) else value
    return varint(number << 3 | 2) + varint(len(value)) + value


def packed(name, message):
    """A `google.protobuf.Any`."""
    return field(1, f"type.googleapis.com/{name}") + field(2, message)


def sql_command(name, first_field):
    return packed(f"arrow.flight.protocol.sql.{name}", field(1, first_field))


def descriptor(command):
    return b"\x08\x02" + field(2, command)


def join_command(**request):
    return packed("granary.v1.PointInTimeJoinRequest", encode("PointInTimeJoin", request))


def training_set_command(**options):
    # The options are the first field of a request, after a byte for the tag and one for a length below 128.
    request = encode("TrainingSet", {"options": options})
    assert request[1] == len(request) - 2
    return packed("granary.v1.TrainingSetOptions", request[2:])


def flight_data(command, table):
    """The messages with which a client sends a table."""
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, table.schema) as writer:
        writer.write(table)
    parts = [field(2, part.metadata.to_pybytes()) + field(1000, part.body.to_pybytes() if part.body else b"")
             for part in pa.ipc.MessageReader.open_stream(sink.getvalue())]
    return [field(1, descriptor(command)), *parts]
