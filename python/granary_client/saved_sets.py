"""Training sets that were saved under a name."""

from __future__ import annotations

import datetime as dt
from dataclasses import dataclass
from typing import TYPE_CHECKING

from .connection import Call, Method
from .notebook import Card, Listing
from .offline import read_batches
from .selection import ServiceVersion, outputs_in_order
from .times import from_millis
from .wire import query as wire
from .wire.feature_store import FeatureService

if TYPE_CHECKING:
    import pyarrow

_SERVICE = "/granary.v1.Query/"
_LIST = Method(_SERVICE + "ListTrainingSets", wire.ListTrainingSetsResponse)
_REBUILD = Method(_SERVICE + "RebuildTrainingSet", wire.ArrowBatch, streams=(False, True))
_SET_BASELINE = Method(_SERVICE + "SetBaseline", FeatureService)
_PIN = Method(_SERVICE + "PinTrainingSet", wire.SavedTrainingSet)
_DELETE = Method(_SERVICE + "DeleteTrainingSet", wire.SavedTrainingSet, is_repeatable=False)


@dataclass(frozen=True)
class SavedTrainingSet(Card):
    """What Granary has kept of a training set, besides its rows.

    Attributes:
        name: For `rebuild_training_set`.
        rows: The number of labels.
        labels: Where the labels came from. Empty for other callers than the creator and administrators.
        cut_off: The name of the column with the cut-offs.
        service: The feature service that was joined, or None.
        features: Each as `group:feature` or `role:feature`, in the order of the columns.
        table_versions: The version that was read, by group or role. `as_of` of `training_set` takes this dict.
        only_written_by_cut_off: As in `training_set`.
        pinned: True unless the set is lost.
        lost_because: Why the set has no rows any more, such as the drop of a group; otherwise None.
        created_by: The principal; empty without authentication.
        created_at: In UTC.
    """

    name: str
    rows: int
    labels: str
    cut_off: str
    service: ServiceVersion | None
    features: list[str]
    table_versions: dict[str, int]
    only_written_by_cut_off: bool
    pinned: bool
    lost_because: str | None
    created_by: str
    created_at: dt.datetime


def listing(timeout: float) -> Call[list[SavedTrainingSet]]:
    """Lists the sets that the caller may see."""
    shown = "name", "rows", "service", "table_versions", "created_at", "lost_because"
    request = wire.ListTrainingSetsRequest()
    return Call(_LIST, request, lambda response: Listing(map(_parse, response.training_sets), *shown), timeout)


def rebuild(name: str, timeout: float) -> Call[pyarrow.Table]:
    """Joins the saved labels to the saved table versions."""
    return Call(_REBUILD, wire.TrainingSetName(name=name), read_batches, timeout)


def set_baseline(service: ServiceVersion, name: str, ignore: list[str], timeout: float) -> Call[None]:
    """Makes a set the baseline of a version of a service. An empty name removes the baseline."""
    request = wire.SetBaselineRequest(
        feature_service=service.name, version=service.version, training_set=name, ignored_features=ignore
    )
    return Call(_SET_BASELINE, request, lambda _: None, timeout)


def pin(name: str, timeout: float) -> Call[SavedTrainingSet]:
    """Returns a set that has its rows."""
    return Call(_PIN, wire.PinTrainingSetRequest(name=name, pinned=True), _parse, timeout)


def delete(name: str, timeout: float) -> Call[None]:
    """Deletes a set with its rows."""
    return Call(_DELETE, wire.TrainingSetName(name=name), lambda _: None, timeout)


def _parse(saved: wire.SavedTrainingSet) -> SavedTrainingSet:
    return SavedTrainingSet(
        name=saved.name,
        rows=saved.rows,
        labels=saved.labels,
        cut_off=saved.cut_off_column,
        service=ServiceVersion(saved.feature_service, saved.feature_service_version) if saved.feature_service else None,
        features=[f"{join.role or join.feature_group}:{name}" for join, name, _ in outputs_in_order(saved.joins)],
        table_versions={join.role or join.feature_group: join.version for join in saved.joins},
        only_written_by_cut_off=saved.only_written_by_cut_off,
        pinned=saved.pinned,
        lost_because=saved.lost_because or None,
        created_by=saved.created_by,
        created_at=from_millis(saved.created_at_ms),
    )
