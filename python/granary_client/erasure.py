"""Purges of records, and the deleted feature groups whose tables are kept until they are dropped."""

from __future__ import annotations

import datetime as dt
from collections.abc import Iterable
from dataclasses import dataclass

from . import jobs
from .connection import Call, Connection
from .errors import InvalidRequest
from .notebook import Card, Listing
from .offline_status import OFFLINE_STATUS
from .selection import RecordKey, identifier, identifiers, is_single
from .times import from_millis
from .wire import jobs as wire
from .wire import query


@dataclass(frozen=True)
class PurgeReceipt(Card):
    """What a purge has erased, and where copies may still be.

    Attributes:
        feature_group: The name that was purged.
        record_hashes: For each record, in hex: the SHA-256 of the name, a zero byte and the identifier.
        completed_at: When the purge ended.
        nodes: The nodes that have rewritten their files.
        erased_rows: The rows that left the tables. A purge that was interrupted counts only those of its last attempt.
        erased_queries: The queries of Athena and of saved training sets whose texts were erased.
        deleted_feature_group_ids: The deleted groups of the name that were purged too.
        lost_pins: The saved training sets that have lost all their rows.
        not_reached: Single objects that may still have a record, and then the places that a purge never searches.
        in_backup_until: Until when the backup may have the erased bytes; None with `backups`, or if none is enabled.
    """

    feature_group: str
    record_hashes: list[str]
    completed_at: dt.datetime
    nodes: list[int]
    erased_rows: int
    erased_queries: int
    deleted_feature_group_ids: list[int]
    lost_pins: list[str]
    not_reached: list[str]
    in_backup_until: dt.datetime | None


@dataclass(frozen=True)
class DeletedFeatureGroup:
    """A feature group that was deleted, and not dropped yet.

    Attributes:
        name: Several deleted groups, and one that exists, may have the same name.
        id: Distinguishes them.
        deleted_at: When it was deleted.
        location: The URL of its Delta table; None if it had no offline store.
        rows: Of the table; None if there is none, or it cannot be read.
        is_dropping: A drop has begun, and must be repeated.
    """

    name: str
    id: int
    deleted_at: dt.datetime
    location: str | None
    rows: int | None
    is_dropping: bool


def purge(
    connection: Connection,
    group: str,
    records: str | int | Iterable[RecordKey],
    backups: bool,
    timeout: float | None,
    detach: bool,
) -> PurgeReceipt | jobs.Job:
    """Erases records from all groups that have or had the name."""
    listed = [identifier(records)] if is_single(records) else identifiers(records, "records", are_composite=True)
    request = wire.PurgeRequest(feature_group=group, records=listed, backups=backups)
    job = connection.run(jobs.start("Purge", request))
    return jobs.parse(job) if detach else _parse_receipt(jobs.finish(connection, job, timeout).purge)


def deleted_groups(timeout: float) -> Call[list[DeletedFeatureGroup]]:
    """Lists the deleted groups."""
    request = query.OfflineStatusRequest(only_deleted=True)
    shown = "name", "id", "deleted_at", "rows", "is_dropping"
    return Call(OFFLINE_STATUS, request, lambda found: Listing(map(_parse_deleted, found.deleted), *shown), timeout)


def drop(
    connection: Connection, group: str, group_id: int | None, backups: bool, timeout: float | None, detach: bool
) -> list[int] | jobs.Job:
    """Drops the deleted groups of a name, or one of them."""
    if group_id is not None and (not isinstance(group_id, int) or not 0 < group_id < 2**32):
        raise InvalidRequest(f"id is that of a deleted feature group, got {group_id!r}")
    request = wire.DropFeatureGroupRequest(feature_group=group, id=group_id or 0, backups=backups)
    job = connection.run(jobs.start("DropFeatureGroup", request))
    return jobs.parse(job) if detach else [group.id for group in jobs.finish(connection, job, timeout).drop.dropped]


def _parse_receipt(message: wire.PurgeReceipt) -> PurgeReceipt:
    return PurgeReceipt(
        message.feature_group,
        list(message.record_hashes),
        from_millis(message.completed_at_ms),
        list(message.nodes),
        message.erased_rows,
        message.erased_queries,
        list(message.deleted_feature_group_ids),
        list(message.lost_pins),
        list(message.not_reached),
        from_millis(message.in_backup_until_ms) if message.in_backup_until_ms else None,
    )


def _parse_deleted(message: query.DeletedFeatureGroup) -> DeletedFeatureGroup:
    location = message.table.location or None
    rows = message.table.rows if location and not message.table.error and not message.is_dropping else None
    deleted_at = from_millis(message.deleted_at_ms)
    return DeletedFeatureGroup(message.name, message.id, deleted_at, location, rows, message.is_dropping)
