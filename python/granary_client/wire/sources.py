"""Messages of `proto/granary/v1/sources.proto`. The types are in the generated `sources.pyi`."""

from ._load import definitions

globals().update(definitions("granary/v1/sources.proto"))
