"""Moments as callers give them, and as the API counts them."""

from __future__ import annotations

import datetime as dt

from .errors import InvalidRequest

#: A datetime with a time zone, or a timedelta for so long ago by the clock of this machine.
Moment = dt.datetime | dt.timedelta

EPOCH = dt.datetime(1970, 1, 1, tzinfo=dt.timezone.utc)


def from_seconds(seconds: int) -> dt.datetime:
    """Converts seconds since 1970 to a time in UTC."""
    return EPOCH + dt.timedelta(seconds=seconds)


def from_millis(milliseconds: int) -> dt.datetime:
    """Converts milliseconds since 1970 to a time in UTC."""
    return EPOCH + dt.timedelta(milliseconds=milliseconds)


def from_micros(microseconds: int) -> dt.datetime:
    """Converts microseconds since 1970 to a time in UTC."""
    return EPOCH + dt.timedelta(microseconds=microseconds)


def to_micros(moment: Moment, name: str) -> int:
    """Converts the argument with this name to microseconds since 1970."""
    if isinstance(moment, dt.timedelta) and moment >= dt.timedelta():
        moment = dt.datetime.now(dt.timezone.utc) - moment
    if not isinstance(moment, dt.datetime) or moment.tzinfo is None:
        raise InvalidRequest(f"{name} is a datetime with a time zone, or a timedelta for so long ago, got {moment!r}")
    return (moment - EPOCH) // dt.timedelta(microseconds=1)
