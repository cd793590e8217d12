"""The requests of point-in-time joins, and the conversion of their labels and results."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, TypeVar

from . import errors
from .connection import Call, Method
from .files import naming, without_views
from .frames import is_frame, to_arrow, with_zone
from .offline import AsOf, read_batches, set_version
from .schema import without_version
from .selection import ServiceVersion
from .table import Table, ipc_parts, require, write_ipc
from .times import Moment, from_micros, to_micros
from .wire import query as wire
from .wire.feature_store import FeatureSelection

if TYPE_CHECKING:
    import pyarrow

Frame = TypeVar("Frame")

#: The key in the metadata of a cut-off column that has got a time zone. Its value is the earlier type.
_GIVEN_TYPE = b"granary.given_type"

_SERVICE = "/granary.v1.Query/"
_TRAINING_SET = Method(_SERVICE + "TrainingSet", wire.ArrowBatch, streams=(True, True))
_JOIN_TO_QUERY = Method(_SERVICE + "PointInTimeJoin", wire.ArrowBatch, streams=(False, True))

#: Labels are sent in messages of at most this size.
_MESSAGE_ROWS = 16_384
_MESSAGE_BYTES = 4 << 20


def join_options(
    features: ServiceVersion | Sequence[FeatureSelection],
    cut_off: str,
    ignore_ttl: bool,
    only_written_by_cut_off: bool,
    name: str | None,
    pin: bool,
) -> wire.TrainingSetOptions:
    """Checks the arguments of `Store.training_set`."""
    options = wire.TrainingSetOptions(cut_off_column=cut_off, only_written_by_cut_off=only_written_by_cut_off, no_wait=True)
    if name is not None:
        options.save.CopyFrom(wire.SaveOptions(name=name, pin=pin))
    elif pin:
        raise errors.InvalidRequest("only a training set with a name can be pinned")
    if isinstance(features, ServiceVersion):
        if ignore_ttl:
            raise errors.InvalidRequest("ignore_ttl needs a list of features in place of a feature service")
        options.feature_service, options.feature_service_version = features.name, features.version
    else:
        options.joins.extend(to_join(selected, ignore_ttl) for selected in features)
    return options


def set_versions(joins: Sequence[wire.JoinedFeatureGroup], as_of: Moment | Mapping[str, AsOf]) -> None:
    """Sets the versions of the tables. The version for a role wins over the version for its group."""
    if isinstance(as_of, Moment):
        as_of = dict.fromkeys((join.feature_group for join in joins), from_micros(to_micros(as_of, "as_of")))
    if not isinstance(as_of, Mapping):
        raise errors.InvalidRequest(f"as_of is a time, or versions by group such as {{'users': 3}}, got {as_of!r}")
    known = {name for join in joins for name in (join.feature_group, join.role) if name}
    as_of = {_joined_name(name, known): version for name, version in as_of.items()}
    if unknown := [name for name in as_of if name not in known]:
        raise errors.InvalidRequest(f"as_of names {unknown[0]!r}, but no feature of that group or role is joined")
    for join in joins:
        set_version(join, as_of.get(join.role, as_of.get(join.feature_group)))


def _joined_name(name: str, known: set[str]) -> str:
    """The name of a view also means `name@version`, if only that version is joined."""
    versions = [reference for reference in known if without_version(reference) == name]
    return versions[0] if len(versions) == 1 else name


def to_join(selected: FeatureSelection, ignore_ttl: bool = False) -> wire.JoinedFeatureGroup:
    """The join that gives the values which a read of the selection would have returned."""
    return wire.JoinedFeatureGroup(
        feature_group=selected.feature_group,
        spine_key_column=selected.keys,
        feature_names=selected.feature_names,
        look_back_seconds=selected.look_back_seconds,
        role=selected.role,
        outputs=selected.outputs,
        ignore_ttl=ignore_ttl,
    )


def join_to_query(statement: str, options: wire.TrainingSetOptions, timeout: float) -> Call[pyarrow.Table]:
    """Joins features to the rows of a SELECT."""
    given = {field.name: value for field, value in options.ListFields()}
    return Call(_JOIN_TO_QUERY, wire.PointInTimeJoinRequest(spine_sql=statement, **given), read_batches, timeout)


def join_to_tables(
    labels: Callable[[], Iterable[pyarrow.Table]], options: wire.TrainingSetOptions, timeout: float
) -> Call[pyarrow.Table]:
    """Joins features to the rows of tables. `labels` is called for each attempt, and returns at least one table."""
    failures: list[Exception] = []
    if options.HasField("save"):
        options.save.labels = "a frame in Python"

    def requests() -> Iterator[wire.TrainingSetRequest]:
        yield wire.TrainingSetRequest(options=options)
        try:
            for table in labels():
                if table.num_rows == 0:
                    yield wire.TrainingSetRequest(ipc=write_ipc(table))  # only the schema
                for _, _, content in ipc_parts(table, _MESSAGE_ROWS, _MESSAGE_BYTES):
                    yield wire.TrainingSetRequest(ipc=content)
        except Exception as failure:
            failures.append(failure)
            # The server refuses an empty message. It would take the end of the stream for the end of the labels.
            yield wire.TrainingSetRequest()

    return Call(_TRAINING_SET, requests, read_batches, timeout, request_failures=failures)


def scan_labels(dataset: Any, cut_off: str, time_zone: str | None) -> Iterator[pyarrow.Table]:
    """Reads a PyArrow dataset in its order. The first table has the columns and no rows."""
    with naming("the labels"):
        for table in without_views(dataset.schema, dataset.to_batches()):
            yield prepare_labels(table, cut_off, time_zone)


def joined_columns(labels: pyarrow.Table, joined: pyarrow.Table) -> pyarrow.Table:
    """The columns that the server has appended to the labels."""
    if joined.num_rows != labels.num_rows:
        raise errors.ServerError(f"the training set has {joined.num_rows} rows for {labels.num_rows} labels")
    return joined.select(range(labels.num_columns, joined.num_columns))


def prepare_labels(labels: Any, cut_off: str, time_zone: str | None) -> pyarrow.Table:
    """Converts labels to Arrow, and gives their cut-off a time zone.

    Raises:
        FrameError: If there is no such column, or its times have no time zone.
    """
    if not is_frame(labels):
        kind = type(labels).__name__
        raise errors.InvalidRequest(f"labels are a frame of pandas or Polars, or an Arrow table, got {kind}")
    table = to_arrow(labels)
    if cut_off not in table.column_names:
        raise errors.FrameError(f"there is no such column; those that exist: {', '.join(table.column_names)}", cut_off)
    given, arrow = table.column(cut_off), require("pyarrow")
    if arrow.types.is_date(given.type):
        column = with_zone(cut_off, given.cast("timestamp[ms]"), time_zone or "UTC")
    else:
        column = with_zone(cut_off, given, time_zone) if arrow.types.is_timestamp(given.type) else given
    if column.type == given.type:
        return table
    field = arrow.field(cut_off, column.type, metadata={_GIVEN_TYPE: str(given.type)})
    return table.set_column(table.column_names.index(cut_off), field, column)


def restore_cut_off(table: pyarrow.Table) -> pyarrow.Table:
    """Gives the cut-off of a rebuilt training set the type that it had before `prepare_labels`."""
    for index, field in enumerate(table.schema):
        if given := (field.metadata or {}).get(_GIVEN_TYPE):
            local = require("pyarrow.compute").local_timestamp(table.column(index))
            # PyArrow knows no summer time from 2038 on. Such times keep their zone.
            if with_zone(field.name, local, field.type.tz).equals(table.column(index)):
                return table.set_column(index, field.name, local.cast(given.decode()))
    return table


def warn_of_renamed(
    labels: pyarrow.Table, joined: pyarrow.Table, cut_off: str, given_names: Callable[[], tuple[str, ...]]
) -> None:
    """Warns if a column of the labels has taken the name under which a model is served a feature.

    Args:
        given_names: Returns how the names begin that come from aliases and roles, and so never change.
    """
    taken = {name.lower() for name in labels.column_names if name != cut_off}
    for name in joined.column_names:
        _, separator, feature = name.rpartition("__")
        if separator and feature.lower() in taken and not name.startswith(given_names()):
            message = (
                f"the labels have a column {feature!r}, so the feature of that name is {name!r} in the training set"
            )
            errors.warn(f"{message}; rename the labels' column to get the names of `features`")


def attach(labels: Frame, joined: pyarrow.Table) -> Frame:
    """Appends joined columns to labels, which stay as they are, and returns a frame of the same library."""
    if isinstance(labels, Table):
        return type(labels)(attach(labels.arrow(), joined))
    library = type(labels).__module__.partition(".")[0]
    frame: Any = labels
    if library == "pandas":
        features = Table(joined).pandas().set_index(frame.index)
        both: Frame = require("pandas").concat([frame, features], axis=1)
        return both
    if library == "polars":
        extended: Frame = frame.hstack(Table(joined).polars())
        return extended
    for name, column in zip(joined.column_names, joined.columns, strict=True):
        frame = frame.append_column(name, column)
    result: Frame = frame
    return result
