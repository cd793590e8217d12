"""Warns when online reads find no record because of a likely mistake.

An unknown entity is normal in production. So this module sends no request, looks only at the first responses for each
feature group, stops at the first record that is found, and warns once for a group.
"""

from __future__ import annotations

from typing import TypeVar

from .connection import Call
from .errors import OnlyNullsWarning, warn
from .table import read_ipc
from .wire import feature_store as wire

T = TypeVar("T")

#: The most responses that are looked at for one feature group.
MAX_READS = 20
#: So many different keys without a record, in one read, suggest a mistake: in production, and with `granary.dev()`.
MIN_KEYS, MIN_KEYS_IN_DEVELOPMENT = 20, 2


class EmptyReads:
    """What one store knows about its reads. A race between threads can at worst repeat a warning."""

    def __init__(self, *, is_development: bool = False) -> None:
        self._is_development = is_development
        self._reads_left: dict[str, int] = {}
        self._loaded_offline: set[str] = set()

    def reset(self, group: str, *, is_loaded_offline: bool = False) -> None:
        """Looks at the reads of a group again, after the group was loaded, reverted, purged or deleted."""
        self._reads_left.pop(group, None)
        if is_loaded_offline:
            self._loaded_offline.add(group)
        else:
            self._loaded_offline.discard(group)

    def watch(self, call: Call[T]) -> Call[T]:
        """Returns a call of GetFeatures that also looks at its response."""

        def parse(response: wire.GetFeaturesResponse) -> T:
            result = call.parse(response)
            for read in response.selections:
                if self._reads_left.get(read.feature_group, MAX_READS):
                    self._inspect(call.request, response)
                    break
            return result

        return Call(call.method, call.request, parse, call.timeout, call.headers)

    def _inspect(self, request: wire.GetFeaturesRequest, response: wire.GetFeaturesResponse) -> None:
        # The computed features of a service have no keys, and are always found.
        reads = [(read, _statuses(read)) for read in response.selections if read.keys or not request.feature_service]
        found = {read.feature_group for read, statuses in reads if wire.ENTITY_STATUS_FOUND in statuses}
        self._reads_left.update(dict.fromkeys(found, 0))
        for read, statuses in reads:
            group = read.feature_group
            if left := self._reads_left.get(group, MAX_READS):
                reason = self._reason(group, statuses, _count_keys(request, read), has_other_records=bool(found))
                self._reads_left[group] = 0 if reason else left - 1
                if reason:
                    warn(f"the read found no record in feature group {group!r}: {reason}", OnlyNullsWarning)

    def _reason(self, group: str, statuses: set[int], keys: int, has_other_records: bool) -> str | None:
        has_expired = wire.ENTITY_STATUS_EXPIRED in statuses
        if keys and group in self._loaded_offline and not has_expired:
            return "its rows were loaded only into the offline store; load(..., again=True) serves them"
        if self._is_development:
            is_unusual = keys >= MIN_KEYS_IN_DEVELOPMENT
        else:
            # A model may also read a group that few entities are in, such as a list of blocked cards.
            is_unusual = keys >= MIN_KEYS and not has_other_records
        if not is_unusual:
            return None
        if has_expired:
            return "the records are older than their time to live or the look-back, which count from the event time"
        return (
            "no key matched; compare the keys with the group's identifiers(), which lack expired records and rows that "
            "were loaded with online=False"
        )


def _statuses(read: wire.FeatureColumns) -> set[int]:
    if not read.arrow:
        return set(read.statuses)
    names = read_ipc([read.arrow])["granary_status"].unique().to_pylist()
    return {wire.EntityStatus.Value(f"ENTITY_STATUS_{name.upper()}") for name in names}


def _count_keys(request: wire.GetFeaturesRequest, read: wire.FeatureColumns) -> int:
    """The different keys of a read. Of a composite key the part with the fewest counts: a new user has no pair."""
    names = read.keys.lower().split("+")
    lists = (keys.record_identifiers for keys in request.keys if keys.name.lower() in names)
    return min((len(set(keys) - {""}) for keys in lists), default=0)
