"""The retention of a table, and the history that a table has lost."""

from __future__ import annotations

import datetime as dt
from dataclasses import dataclass

from .connection import Call, Method
from .errors import InvalidRequest
from .notebook import Card
from .times import from_micros
from .wire import jobs as wire

_SET_RETENTION = Method("/granary.v1.Jobs/SetRetention", wire.SetRetentionResponse)
_ACCEPT_DATA_LOSS = Method("/granary.v1.Jobs/AcceptDataLoss", wire.AcceptDataLossResponse)


@dataclass(frozen=True)
class DataLoss(Card):
    """The acknowledged history that a table held once and no longer holds.

    Attributes:
        lost_events: For each change log with lost events, by its name in the column `granary_stream`: the sequence
            numbers among which they are. Events of other groups have numbers in that range too.
        has_lost_loads: The table lacks a load, an import, a purge, a change of its retention, or rows that another
            program has replaced.
        accepted: The call has accepted the loss. False for a dry run, and if nothing is missing.
        has_replaced_commits: A backup that was copied over the table has replaced commits. Their rows are lost, also
            those of puts, although `lost_events` cannot name them. The table has the rows of the backup's commits
            instead.
        has_waiting_files: External files are imported as new files once the loss is accepted. They win over all rows of
            the table, and over each other by their modification times, which a restore may have changed.
        damaged_files: The paths, below the table, of the first 1,000 data files that are gone or have no valid footer.
        foreign_versions: The versions that other programs have committed. Accepting takes their changes back, and does
            nothing else: other losses show in the next call.
    """

    lost_events: dict[str, range]
    has_lost_loads: bool
    accepted: bool
    has_replaced_commits: bool = False
    has_waiting_files: bool = False
    damaged_files: tuple[str, ...] = ()
    foreign_versions: tuple[int, ...] = ()


def set_retention(group: str, retention: dt.timedelta | None, history_reloaded: bool) -> Call[dt.datetime | None]:
    """Sets the retention. Zero is refused, because the server would take it for forever."""
    if retention is not None and (not isinstance(retention, dt.timedelta) or retention < dt.timedelta(hours=1)):
        raise InvalidRequest(f"retention is a timedelta of at least an hour, or None for forever, got {retention!r}")
    seconds = 0 if retention is None else retention // dt.timedelta(seconds=1)
    request = wire.SetRetentionRequest(
        feature_group=group, retention_seconds=seconds, history_reloaded=history_reloaded
    )
    return Call(_SET_RETENTION, request, _parse_removal)


def _parse_removal(response: wire.SetRetentionResponse) -> dt.datetime | None:
    if not response.HasField("removed_until_us"):
        return None
    return from_micros(response.removed_until_us)


def accept_data_loss(group: str, dry_run: bool) -> Call[DataLoss]:
    """Finds the lost history, and accepts its loss unless `dry_run` is set."""
    return Call(_ACCEPT_DATA_LOSS, wire.AcceptDataLossRequest(feature_group=group, dry_run=dry_run), _parse_loss)


def _parse_loss(response: wire.AcceptDataLossResponse) -> DataLoss:
    events = {lost.stream: range(lost.after + 1, lost.until + 1) for lost in response.lost}
    return DataLoss(
        events,
        response.has_lost_loads,
        response.accepted,
        response.has_replaced_commits,
        response.has_waiting_files,
        tuple(response.damaged_files),
        tuple(response.foreign_versions),
    )
