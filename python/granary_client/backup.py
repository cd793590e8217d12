"""The state of the continuous backup."""

from __future__ import annotations

import datetime as dt
from collections.abc import Iterable
from dataclasses import dataclass

from .connection import Call, Method
from .notebook import Card
from .times import from_millis
from .wire import jobs as wire

_DESCRIBE = Method("/granary.v1.Jobs/DescribeBackup", wire.BackupStatus)


@dataclass(frozen=True)
class BackupStatus(Card):
    """Which times the continuous backup can restore.

    Attributes:
        location: The URL below which it has its objects; None if the cluster never had a backup.
        is_enabled: Whether the compactor is configured to write it.
        restorable: The first and the last time of each period that can be restored, the oldest first.
        gaps: The periods whose writes had left the nodes' logs before the backup could read them.
        base_bytes: The stored size of all bases.
        log_bytes: The stored size of the log.
        verified_at: When the last successful verification began; None for never.
        problems: What needs attention.
    """

    location: str | None
    is_enabled: bool
    restorable: list[tuple[dt.datetime, dt.datetime]]
    gaps: list[tuple[dt.datetime, dt.datetime]]
    base_bytes: int
    log_bytes: int
    verified_at: dt.datetime | None
    problems: list[str]


def describe_backup(timeout: float) -> Call[BackupStatus]:
    """Asks a query service, which reads the backup's objects."""
    return Call(_DESCRIBE, wire.DescribeBackupRequest(), _parse, timeout)


def _parse(message: wire.BackupStatus) -> BackupStatus:
    return BackupStatus(
        message.location or None,
        message.is_enabled,
        _periods(message.restorable),
        _periods(message.gaps),
        message.base_bytes,
        message.log_bytes,
        from_millis(message.verified_at_ms) if message.verified_at_ms else None,
        list(message.problems),
    )


def _periods(periods: Iterable[wire.BackupPeriod]) -> list[tuple[dt.datetime, dt.datetime]]:
    return [(from_millis(period.from_ms), from_millis(period.until_ms)) for period in periods]
