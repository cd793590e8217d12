"""Serving logs, and the skew between what they have and what a training set has."""

from __future__ import annotations

import datetime as dt
from dataclasses import dataclass, field

from . import notebook
from .connection import Call, Method
from .selection import ServiceVersion
from .services import FeatureService, parse_feature_service
from .times import Moment, from_micros, to_micros
from .wire import feature_store, query

_SET_LOG = Method("/granary.v1.FeatureStore/SetServingLog", feature_store.FeatureService)
_MEASURE = Method("/granary.v1.Query/MeasureSkew", query.SkewReport)


@dataclass(frozen=True)
class Skew:
    """How often served values differed from those of a training set. A row is the answer for one entity.

    Attributes:
        compared_rows: The rows that were compared.
        differing_rows: Those of them that differed.
        causes: The number of rows by cause, the most frequent first. The causes are `late_data`, `correction`,
            `lagging_view`, `purge_or_lag`, `stale_replica`, `future_event`, `one_store` and `other`.
        examples: By cause, the `log_id` of one such row in the serving log.
    """

    compared_rows: int
    differing_rows: int
    causes: dict[str, int]
    examples: dict[str, str] = field(repr=False)

    @property
    def share(self) -> float:
        """The share of the rows that differed, from 0 to 1. NaN if no row was compared."""
        return self.differing_rows / self.compared_rows if self.compared_rows else float("nan")


@dataclass(frozen=True)
class SkewReport:
    """The comparison of a serving log with a training set for the same keys and moments.

    Attributes:
        service: Such as `fraud@1`.
        since: The beginning of the period of the reads, in UTC.
        until: Its end.
        logged_rows: The rows of the period in the log. Of more than 100,000 rows, a sample is compared.
        total: Of whole rows. A row differs if any of its features does, and may have several causes.
        features: By their names in the log, in the order in which the model gets them.
    """

    service: str
    since: dt.datetime
    until: dt.datetime
    logged_rows: int
    total: Skew
    features: dict[str, Skew]

    def _repr_html_(self) -> str:
        rows = [
            {"feature": name, "compared": skew.compared_rows, "differs": f"{skew.share:.2%}", **skew.causes}
            for name, skew in self.features.items()
        ]
        columns = {name: None for row in rows for name in row}
        return notebook.heading(self.service, "skew") + notebook.records([columns | row for row in rows])


def set_serving_log(service: ServiceVersion, share: float, to: str, id_input: str) -> Call[FeatureService]:
    request = feature_store.SetServingLogRequest(
        feature_service=service.name, version=service.version, share=share, feature_group=to, id_input=id_input
    )
    return Call(_SET_LOG, request, parse_feature_service)


def measure_skew(service: ServiceVersion, since: Moment | None, until: Moment | None, timeout: float) -> Call[SkewReport]:
    request = query.MeasureSkewRequest(
        feature_service=service.name,
        version=service.version,
        since_us=None if since is None else to_micros(since, "since"),
        until_us=None if until is None else to_micros(until, "until"),
    )
    return Call(_MEASURE, request, _parse_report, timeout)


def _parse_report(report: query.SkewReport) -> SkewReport:
    features = {feature.name: _parse_skew(feature) for feature in report.features}
    period = from_micros(report.since_us), from_micros(report.until_us)
    return SkewReport(report.feature_service, *period, report.logged_rows, _parse_skew(report.total), features)


def _parse_skew(skew: query.Skew) -> Skew:
    rows, examples = {it.cause: it.rows for it in skew.causes}, {it.cause: it.example_log_id for it in skew.causes}
    return Skew(skew.compared_rows, skew.differing_rows, rows, examples)
