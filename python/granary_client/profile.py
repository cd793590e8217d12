"""The profile of a feature group: the distributions of its features, their drift, and the results of expectations."""

from __future__ import annotations

import datetime as dt
from collections.abc import Sequence
from dataclasses import dataclass, field
from html import escape
from itertools import pairwise

from .connection import Call, Method
from .times import Moment, from_micros, to_micros
from .wire import query as wire

_PROFILE = Method("/granary.v1.Query/Profile", wire.FeatureGroupProfile)
_HEADER = ["feature", "nulls", "cumulative share", "5%, median, 95%", "in training", "written", "served"]

#: The size of a picture in pixels, and the colours of its lines, which suit light and dark notebooks.
_WIDTH, _HEIGHT = 180, 40
_COLOURS = {"written": "#3b7ddd", "training": "#d07c1a", "served": "#14a08a"}


@dataclass(frozen=True)
class Distribution:
    """The values of a feature in some rows. Every number and text in it is in the rows.

    Attributes:
        rows: The rows that it describes.
        sampled_rows: The rows that it was computed from.
        null_share: From 0 to 1.
        distinct_values: Among the sampled rows; 0 for event times and collections.
        quantiles: Of numbers: 41 of them, from the least value to the greatest, as by SQL's `percentile_disc`. Those of
            an Integral are of the type `int`.
        frequent_values: Of texts: up to 12 with their shares of the values, the most frequent first.
        omitted_values: The number of NaN, infinite numbers and texts of more than 128 bytes, which are in neither.
        is_sample: Whether only some rows were read, or the rows are a sample of the reads.
        is_estimate: False if every figure is exact. Without a sample, the nulls and the first and the last quantile
            are exact in any case.
    """

    rows: int
    sampled_rows: int
    null_share: float
    distinct_values: int
    quantiles: list[float]
    frequent_values: dict[str, float]
    omitted_values: int
    is_sample: bool
    is_estimate: bool


@dataclass(frozen=True)
class Drift:
    """The comparison of a feature with one baseline.

    Attributes:
        drifted: Whether `ratio` is above 1.
        source: What was compared: `written` or `served`.
        service: Such as `fraud@1`; empty if the call has named the training set.
        training_set: The name of the baseline's training set.
        ratio: A difference relative to its threshold.
        sentence: What has changed, since when, and who wrote the rows; empty unless the feature has drifted.
        since: An estimate of when the first changed row was written or read, in UTC.
        principals: Who wrote the changed rows; empty without authentication.
        only_nulls: Whether nothing else is compared, as for a Timestamp.
    """

    drifted: bool
    source: str
    service: str
    training_set: str
    ratio: float
    sentence: str
    since: dt.datetime | None
    principals: list[str]
    only_nulls: bool


@dataclass(frozen=True)
class ServedFreshness:
    """How old the values in a sample of one reader's online reads were.

    Attributes:
        service: Such as `fraud@1`; empty for reads without a service.
        role: The role or the keys of the group, if the service reads the group several times.
        sampled_reads: The size of the sample.
        not_found_share: Of the reads that found no record, from 0 to 1.
        expired_share: Of the reads whose record had expired, or was older than the look-back.
        ages: 101 percentiles of the age at the other reads, so `ages[50]` is the median. Empty if there are none.
    """

    service: str
    role: str
    sampled_reads: int
    not_found_share: float
    expired_share: float
    ages: list[dt.timedelta] = field(repr=False)


@dataclass(frozen=True)
class FeatureProfile:
    """The statistics of one feature. A distribution is None without such rows.

    Attributes:
        written: Of the puts in the profile's period.
        served: Of a sample of what was read online. It needs the permission `GetRecord`.
        training: Of what the training set gave out.
        written_for_training: Of the puts that the training set was joined from.
        training_set: Its name, or an empty text. Of several sets, the one from which the feature has drifted most.
        drifts: The comparisons that had 100 rows on both sides, the largest ratio first.
    """

    written: Distribution | None
    served: Distribution | None
    training: Distribution | None
    written_for_training: Distribution | None
    training_set: str
    drifts: list[Drift]

    @property
    def written_drift(self) -> Drift | None:
        """The worst comparison of the written values."""
        return next((drift for drift in self.drifts if drift.source == "written"), None)

    @property
    def served_drift(self) -> Drift | None:
        """The worst comparison of the served values."""
        return next((drift for drift in self.drifts if drift.source == "served"), None)


@dataclass(frozen=True)
class ExpectationResult:
    """The result of an expectation.

    Attributes:
        expectation: The rule.
        passed: None if there is nothing to judge by.
        observed: What was found, for people.
    """

    expectation: str
    passed: bool | None
    observed: str


@dataclass(frozen=True, repr=False)
class Profile:
    """The result of `FeatureGroup.profile`. A notebook shows it as a table with a picture of each distribution.

    Attributes:
        feature_group: Its name.
        rows: The puts and deletes in its history, without those that were reverted or written by a revert.
        newest_event_time: None without events.
        features: By name.
        expectations: In the order in which they were set.
        written_since: Where the period begins that written values and expectations are about; None for all puts.
        record_ages: 101 percentiles of the age of the online records, or of a sample of them. Empty without records.
        served: For each reader that has sampled reads. It needs the permission `GetRecord`.
        lost_baselines: The training sets that are baselines, but whose samples the warehouse has lost.
    """

    feature_group: str
    rows: int
    newest_event_time: dt.datetime | None
    features: dict[str, FeatureProfile]
    expectations: list[ExpectationResult]
    written_since: dt.datetime | None
    record_ages: list[dt.timedelta]
    served: list[ServedFreshness]
    lost_baselines: list[str]

    @property
    def drifted(self) -> list[str]:
        """The features of which what is written or served has drifted."""
        return [name for name, feature in self.features.items() if any(drift.drifted for drift in feature.drifts)]

    @property
    def findings(self) -> list[str]:
        """A sentence for each comparison that has found drift."""
        found = [(name, it) for name, feature in self.features.items() for it in feature.drifts if it.drifted]
        return [f"{name}, {it.source}, for {it.service or it.training_set}: {it.sentence}" for name, it in found]

    @property
    def passed(self) -> bool:
        """Whether no feature has drifted, no expectation has failed, and no baseline is lost."""
        return not (self.drifted or self.lost_baselines) and all(it.passed is not False for it in self.expectations)

    def __repr__(self) -> str:
        failed = [result.expectation for result in self.expectations if result.passed is False]
        return f"<Profile of {self.feature_group}: rows={self.rows} drifted={self.drifted} failed={failed}>"

    def _repr_html_(self) -> str:
        features = [[escape(name), *_cells(feature)] for name, feature in self.features.items()]
        states = {True: "passed", False: "<b>failed</b>", None: "unknown"}
        rules = [[escape(it.expectation), states[it.passed], escape(it.observed)] for it in self.expectations]
        legend = " ".join(f'<span style="color: {colour}">━ {name}</span>' for name, colour in _COLOURS.items())
        return (
            f"<p><b>{escape(self.feature_group)}</b>: {self.rows:,} events &nbsp; {legend} &nbsp; ≈ estimate</p>"
            + "".join(f"<p>{escape(finding)}</p>" for finding in self.findings)
            + _table(_HEADER, features)
            + (_table(["expectation", "result", "observed"], rules) if rules else "")
        )


def profile(group: str, training_set: str | None, since: Moment | None, timeout: float) -> Call[Profile]:
    """Brings the statistics of a group up to date, and returns its profile."""
    since_us = None if since is None else to_micros(since, "written_since")
    request = wire.ProfileRequest(feature_group=group, training_set=training_set or "", written_since_us=since_us)
    return Call(_PROFILE, request, _parse, timeout)


def _parse(message: wire.FeatureGroupProfile) -> Profile:
    states = {wire.EXPECTATION_STATE_PASSED: True, wire.EXPECTATION_STATE_FAILED: False}
    expectations = [ExpectationResult(it.expectation, states.get(it.state), it.observed) for it in message.expectations]
    newest = from_micros(message.newest_event_us) if message.HasField("newest_event_us") else None
    features = {feature.name: _parse_feature(feature) for feature in message.features}
    since = from_micros(message.written_since_us) if message.HasField("written_since_us") else None
    ages = [dt.timedelta(microseconds=max(0, message.computed_at_us - it)) for it in message.records.percentiles_us]
    served, lost = list(map(_parse_served, message.served)), list(message.lost_baselines)
    return Profile(message.feature_group, message.rows, newest, features, expectations, since, ages, served, lost)


def _parse_served(it: wire.ServedFreshness) -> ServedFreshness:
    ages = [dt.timedelta(seconds=seconds) for seconds in it.age_percentiles_seconds]
    return ServedFreshness(it.feature_service, it.role, it.sampled_reads, it.not_found_share, it.expired_share, ages)


def _parse_feature(message: wire.FeatureProfile) -> FeatureProfile:
    def distribution(it: wire.Distribution) -> Distribution | None:
        frequent = {value.value: value.share for value in it.frequent_values}
        quantiles: list[float] = list(it.integer_quantiles) or list(it.quantiles)
        counts = it.rows, it.sampled_rows, it.null_share, it.distinct_values
        parsed = Distribution(*counts, quantiles, frequent, it.omitted_values, it.is_sample, it.is_estimate)
        return parsed if it.sampled_rows else None

    def drift(it: wire.Drift) -> Drift:
        compared = "served" if it.is_served else "written", it.feature_service, it.training_set
        since = from_micros(it.since_us) if it.drifted else None
        return Drift(it.drifted, *compared, it.ratio, it.sentence, since, list(it.principals), it.only_nulls)

    sides = message.written, message.served, message.training, message.written_for_training
    written, served, training, before = map(distribution, sides)
    return FeatureProfile(written, served, training, before, message.training_set, list(map(drift, message.drifts)))


def _table(header: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    def row(tag: str, cells: Sequence[str]) -> str:
        return "<tr>" + "".join(f'<{tag} style="text-align: left">{cell}</{tag}>' for cell in cells) + "</tr>"

    return f"<table>{row('th', header)}{''.join(row('td', cells) for cells in rows)}</table>"


def _cells(feature: FeatureProfile) -> list[str]:
    drifts = (feature.written_drift, feature.served_drift)
    verdicts = [_verdict(drift) if drift else "" for drift in drifts]
    shown = feature.written or feature.served
    before = _typical(feature.written_for_training if feature.written else feature.training)
    if shown is None:
        return ["", "", "", before, *verdicts]
    nulls = "≈ " * shown.is_sample + f"{shown.null_share:.1%}"
    return [nulls, _picture(feature), _typical(shown), before, *verdicts]


def _verdict(drift: Drift) -> str:
    if drift.drifted:
        return "<b>drifted</b>"
    return "only nulls compared" if drift.only_nulls else "stable"


def _typical(distribution: Distribution | None) -> str:
    if distribution is None:
        return ""
    frequent = [f"{value} {share:.0%}" for value, share in list(distribution.frequent_values.items())[:3]]
    text = ", ".join([str(quantile) for quantile in distribution.quantiles[2::18]] or frequent)
    return escape("≈ " + text if text and distribution.is_estimate else text)


def _number(value: float) -> str:
    return f"{value:.0f}" if 1e3 <= abs(value) < 1e12 else f"{value:.4g}"


def _picture(feature: FeatureProfile) -> str:
    """The cumulative distributions: of numbers without the outer 2.5 % at each end, or of the frequent texts."""
    shown = {"written": feature.written, "training": feature.written_for_training, "served": feature.served}
    series = {name: it for name, it in shown.items() if it}
    numbers = {name: it.quantiles[1:-1] for name, it in series.items() if it.quantiles}
    lines: dict[str, list[tuple[float, float]]] = {}
    if numbers:
        low, high = min(it[0] for it in numbers.values()), max(it[-1] for it in numbers.values())
        for name, quantiles in numbers.items():
            places = [(value - low) / (high - low) if high > low else 0.5 for value in quantiles]
            lines[name] = [(place, step / (len(places) - 1)) for step, place in enumerate(places)]
    values = list(dict.fromkeys(value for it in series.values() for value in it.frequent_values))
    for name, it in series.items() if values else ():
        sums = [sum(it.frequent_values.get(value, 0) for value in values[:end]) for end in range(len(values) + 1)]
        steps = enumerate(pairwise(sums))
        lines[name] = [(index / len(values), share) for index, both in steps for share in both] + [(1, sums[-1])]
    drawn = ""
    for name, points in lines.items():
        path = " ".join(f"{2 + x * (_WIDTH - 4):.1f},{2 + (1 - y) * (_HEIGHT - 4):.1f}" for x, y in points)
        dashes = {"written": "none", "training": "6 3", "served": "2 3"}[name]
        drawn += f'<polyline points="{path}" fill="none" stroke="{_COLOURS[name]}" stroke-width="2" stroke-dasharray="{dashes}"/>'
    if not drawn:
        return ""
    ends = [_number(low), _number(high)] if numbers else [values[0][:12], values[-1][:12]]
    for end, x, anchor in zip(ends, (0, _WIDTH), ("start", "end")):
        drawn += f'<text x="{x}" y="{_HEIGHT + 11}" text-anchor="{anchor}" font-size="10" fill="currentColor">{escape(end)}</text>'
    return f'<svg width="{_WIDTH}" height="{_HEIGHT + 14}" role="img" aria-label="distribution">{drawn}</svg>'
