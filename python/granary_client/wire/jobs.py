"""Messages of `proto/granary/v1/jobs.proto`. The types are in the generated `jobs.pyi`."""

from ._load import definitions

globals().update(definitions("granary/v1/jobs.proto"))
