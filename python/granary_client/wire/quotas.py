"""Messages of `proto/granary/v1/quotas.proto`. The types are in the generated `quotas.pyi`."""

from ._load import definitions

globals().update(definitions("granary/v1/quotas.proto"))
