"""Quotas, and the use of the cluster by each principal."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from .connection import Call, Connection, Method
from .errors import InvalidRequest
from .notebook import Listing
from .wire import quotas as wire

_SERVICE = "/granary.v1.Quotas/"
_SET = Method(_SERVICE + "SetQuota", wire.SetQuotaResponse)
_DELETE = Method(_SERVICE + "DeleteQuota", wire.DeleteQuotaResponse, is_repeatable=False)
_LIST = Method(_SERVICE + "ListQuotas", wire.ListQuotasResponse)
_USAGE = Method(_SERVICE + "GetUsage", wire.GetUsageResponse)

_SCOPES = {wire.QUOTA_SCOPE_PRINCIPAL: "principal", wire.QUOTA_SCOPE_FEATURE_GROUP: "feature_group"}
_LIMITS = ("reads_per_second", "writes_per_second", "bytes_per_second", "running_queries", "running_jobs")
_FIGURES = (*_LIMITS, "throttled_per_second")


class Quotas:
    """The calls of `store.quotas`, which are those of the command `granary quota`."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def set(
        self,
        *,
        principal: str | None = None,
        feature_group: str | None = None,
        reads_per_second: int | None = None,
        writes_per_second: int | None = None,
        bytes_per_second: int | None = None,
        running_queries: int | None = None,
        running_jobs: int | None = None,
    ) -> None:
        """Creates or replaces a quota for the whole cluster. What you leave out is not limited.

        Args:
            principal: A name, or `*` for each principal without a quota of its own.
            feature_group: Instead of a principal: a feature group or a view, for all of its callers together.
        """
        scope, name = _owner(principal, feature_group)
        try:
            request = wire.Quota(
                scope=scope,
                name=name,
                reads_per_second=reads_per_second,
                writes_per_second=writes_per_second,
                bytes_per_second=bytes_per_second,
                running_queries=running_queries,
                running_jobs=running_jobs,
            )
        except (TypeError, ValueError) as error:
            raise InvalidRequest(f"a limit is a whole number of at least 1: {error}") from None
        self._connection.run(Call(_SET, request, lambda _: None))

    def delete(self, *, principal: str | None = None, feature_group: str | None = None) -> None:
        """Deletes a quota.

        Raises:
            NotFound: If there is no such quota.
        """
        scope, name = _owner(principal, feature_group)
        self._connection.run(Call(_DELETE, wire.DeleteQuotaRequest(scope=scope, name=name), lambda _: None))

    def list(self) -> Sequence[Quota]:
        """Returns all quotas. Without the permission `ReadQuotas`, returns only your own quota."""
        found = self._connection.run(Call(_LIST, wire.ListQuotasRequest(), lambda response: response.quotas))
        return Listing(map(_quota, found), "scope", "name", *_LIMITS)

    def usage(self) -> Sequence[Usage]:
        """Returns the use of each principal, and of each group with a quota. Without `ReadQuotas`, only your use."""
        found = self._connection.run(Call(_USAGE, wire.GetUsageRequest(), lambda response: response.usage))
        return Listing(map(_usage, found), "scope", "name", *_FIGURES)


@dataclass(frozen=True)
class Quota:
    """The limits of a `principal` or a `feature_group`, as `scope` says. None means no limit."""

    scope: str
    name: str
    reads_per_second: int | None
    writes_per_second: int | None
    bytes_per_second: int | None
    running_queries: int | None
    running_jobs: int | None


@dataclass(frozen=True)
class Usage:
    """The use by a principal or of a feature group. Rates are means over the last ten seconds."""

    scope: str
    name: str
    reads_per_second: float
    writes_per_second: float
    bytes_per_second: float
    running_queries: int
    running_jobs: int
    throttled_per_second: float
    quota: Quota | None


def _owner(principal: str | None, feature_group: str | None) -> tuple[wire.QuotaScope, str | None]:
    if (principal is None) == (feature_group is None):
        raise InvalidRequest("give exactly one of principal and feature_group")
    if principal is None:
        return wire.QUOTA_SCOPE_FEATURE_GROUP, feature_group
    return wire.QUOTA_SCOPE_PRINCIPAL, principal


def _quota(found: wire.Quota) -> Quota:
    return Quota(_SCOPES[found.scope], found.name, *(getattr(found, name) or None for name in _LIMITS))


def _usage(found: wire.Usage) -> Usage:
    quota = _quota(found.quota) if found.HasField("quota") else None
    return Usage(_SCOPES[found.scope], found.name, quota=quota, **{name: getattr(found, name) for name in _FIGURES})
