from . import feature_store as _feature_store_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class ExpectationState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    EXPECTATION_STATE_UNKNOWN: _ClassVar[ExpectationState]
    EXPECTATION_STATE_PASSED: _ClassVar[ExpectationState]
    EXPECTATION_STATE_FAILED: _ClassVar[ExpectationState]
EXPECTATION_STATE_UNKNOWN: ExpectationState
EXPECTATION_STATE_PASSED: ExpectationState
EXPECTATION_STATE_FAILED: ExpectationState

class SubscribeRequest(_message.Message):
    __slots__ = ("feature_group", "from_beginning", "position", "feature_names")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    FROM_BEGINNING_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    FEATURE_NAMES_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    from_beginning: bool
    position: str
    feature_names: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, feature_group: _Optional[str] = ..., from_beginning: _Optional[bool] = ..., position: _Optional[str] = ..., feature_names: _Optional[_Iterable[str]] = ...) -> None: ...

class Changes(_message.Message):
    __slots__ = ("ipc", "position", "is_caught_up", "table_changed_at_us")
    IPC_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    IS_CAUGHT_UP_FIELD_NUMBER: _ClassVar[int]
    TABLE_CHANGED_AT_US_FIELD_NUMBER: _ClassVar[int]
    ipc: bytes
    position: str
    is_caught_up: bool
    table_changed_at_us: int
    def __init__(self, ipc: _Optional[bytes] = ..., position: _Optional[str] = ..., is_caught_up: _Optional[bool] = ..., table_changed_at_us: _Optional[int] = ...) -> None: ...

class SqlRequest(_message.Message):
    __slots__ = ("sql", "no_wait")
    SQL_FIELD_NUMBER: _ClassVar[int]
    NO_WAIT_FIELD_NUMBER: _ClassVar[int]
    sql: str
    no_wait: bool
    def __init__(self, sql: _Optional[str] = ..., no_wait: _Optional[bool] = ...) -> None: ...

class ArrowBatch(_message.Message):
    __slots__ = ("ipc",)
    IPC_FIELD_NUMBER: _ClassVar[int]
    ipc: bytes
    def __init__(self, ipc: _Optional[bytes] = ...) -> None: ...

class JoinedFeatureGroup(_message.Message):
    __slots__ = ("feature_group", "spine_key_column", "feature_names", "look_back_seconds", "ignore_ttl", "role", "outputs", "version", "timestamp_us")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    SPINE_KEY_COLUMN_FIELD_NUMBER: _ClassVar[int]
    FEATURE_NAMES_FIELD_NUMBER: _ClassVar[int]
    LOOK_BACK_SECONDS_FIELD_NUMBER: _ClassVar[int]
    IGNORE_TTL_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    OUTPUTS_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    TIMESTAMP_US_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    spine_key_column: str
    feature_names: _containers.RepeatedScalarFieldContainer[str]
    look_back_seconds: int
    ignore_ttl: bool
    role: str
    outputs: _containers.RepeatedCompositeFieldContainer[_feature_store_pb2.FeatureOutput]
    version: int
    timestamp_us: int
    def __init__(self, feature_group: _Optional[str] = ..., spine_key_column: _Optional[str] = ..., feature_names: _Optional[_Iterable[str]] = ..., look_back_seconds: _Optional[int] = ..., ignore_ttl: _Optional[bool] = ..., role: _Optional[str] = ..., outputs: _Optional[_Iterable[_Union[_feature_store_pb2.FeatureOutput, _Mapping]]] = ..., version: _Optional[int] = ..., timestamp_us: _Optional[int] = ...) -> None: ...

class PointInTimeJoinRequest(_message.Message):
    __slots__ = ("spine_sql", "cut_off_column", "joins", "only_written_by_cut_off", "feature_service", "feature_service_version", "save", "no_wait")
    SPINE_SQL_FIELD_NUMBER: _ClassVar[int]
    CUT_OFF_COLUMN_FIELD_NUMBER: _ClassVar[int]
    JOINS_FIELD_NUMBER: _ClassVar[int]
    ONLY_WRITTEN_BY_CUT_OFF_FIELD_NUMBER: _ClassVar[int]
    FEATURE_SERVICE_FIELD_NUMBER: _ClassVar[int]
    FEATURE_SERVICE_VERSION_FIELD_NUMBER: _ClassVar[int]
    SAVE_FIELD_NUMBER: _ClassVar[int]
    NO_WAIT_FIELD_NUMBER: _ClassVar[int]
    spine_sql: str
    cut_off_column: str
    joins: _containers.RepeatedCompositeFieldContainer[JoinedFeatureGroup]
    only_written_by_cut_off: bool
    feature_service: str
    feature_service_version: int
    save: SaveOptions
    no_wait: bool
    def __init__(self, spine_sql: _Optional[str] = ..., cut_off_column: _Optional[str] = ..., joins: _Optional[_Iterable[_Union[JoinedFeatureGroup, _Mapping]]] = ..., only_written_by_cut_off: _Optional[bool] = ..., feature_service: _Optional[str] = ..., feature_service_version: _Optional[int] = ..., save: _Optional[_Union[SaveOptions, _Mapping]] = ..., no_wait: _Optional[bool] = ...) -> None: ...

class SaveOptions(_message.Message):
    __slots__ = ("name", "pin", "labels")
    NAME_FIELD_NUMBER: _ClassVar[int]
    PIN_FIELD_NUMBER: _ClassVar[int]
    LABELS_FIELD_NUMBER: _ClassVar[int]
    name: str
    pin: bool
    labels: str
    def __init__(self, name: _Optional[str] = ..., pin: _Optional[bool] = ..., labels: _Optional[str] = ...) -> None: ...

class TrainingSetRequest(_message.Message):
    __slots__ = ("options", "ipc")
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    IPC_FIELD_NUMBER: _ClassVar[int]
    options: TrainingSetOptions
    ipc: bytes
    def __init__(self, options: _Optional[_Union[TrainingSetOptions, _Mapping]] = ..., ipc: _Optional[bytes] = ...) -> None: ...

class TrainingSetOptions(_message.Message):
    __slots__ = ("cut_off_column", "joins", "only_written_by_cut_off", "feature_service", "feature_service_version", "save", "no_wait")
    CUT_OFF_COLUMN_FIELD_NUMBER: _ClassVar[int]
    JOINS_FIELD_NUMBER: _ClassVar[int]
    ONLY_WRITTEN_BY_CUT_OFF_FIELD_NUMBER: _ClassVar[int]
    FEATURE_SERVICE_FIELD_NUMBER: _ClassVar[int]
    FEATURE_SERVICE_VERSION_FIELD_NUMBER: _ClassVar[int]
    SAVE_FIELD_NUMBER: _ClassVar[int]
    NO_WAIT_FIELD_NUMBER: _ClassVar[int]
    cut_off_column: str
    joins: _containers.RepeatedCompositeFieldContainer[JoinedFeatureGroup]
    only_written_by_cut_off: bool
    feature_service: str
    feature_service_version: int
    save: SaveOptions
    no_wait: bool
    def __init__(self, cut_off_column: _Optional[str] = ..., joins: _Optional[_Iterable[_Union[JoinedFeatureGroup, _Mapping]]] = ..., only_written_by_cut_off: _Optional[bool] = ..., feature_service: _Optional[str] = ..., feature_service_version: _Optional[int] = ..., save: _Optional[_Union[SaveOptions, _Mapping]] = ..., no_wait: _Optional[bool] = ...) -> None: ...

class SavedTrainingSet(_message.Message):
    __slots__ = ("name", "labels", "cut_off_column", "joins", "feature_group_ids", "only_written_by_cut_off", "feature_service", "feature_service_version", "rows", "created_by", "created_at_ms", "pinned", "lost_because", "id", "label_versions", "version_times_us", "view_ids", "statement", "labels_crc32", "rows_object", "label_columns", "label_origins")
    class LabelVersionsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: int
        def __init__(self, key: _Optional[int] = ..., value: _Optional[int] = ...) -> None: ...
    class VersionTimesUsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: int
        def __init__(self, key: _Optional[int] = ..., value: _Optional[int] = ...) -> None: ...
    class ViewIdsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: int
        def __init__(self, key: _Optional[int] = ..., value: _Optional[int] = ...) -> None: ...
    class LabelOriginsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    NAME_FIELD_NUMBER: _ClassVar[int]
    LABELS_FIELD_NUMBER: _ClassVar[int]
    CUT_OFF_COLUMN_FIELD_NUMBER: _ClassVar[int]
    JOINS_FIELD_NUMBER: _ClassVar[int]
    FEATURE_GROUP_IDS_FIELD_NUMBER: _ClassVar[int]
    ONLY_WRITTEN_BY_CUT_OFF_FIELD_NUMBER: _ClassVar[int]
    FEATURE_SERVICE_FIELD_NUMBER: _ClassVar[int]
    FEATURE_SERVICE_VERSION_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    CREATED_BY_FIELD_NUMBER: _ClassVar[int]
    CREATED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    PINNED_FIELD_NUMBER: _ClassVar[int]
    LOST_BECAUSE_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    LABEL_VERSIONS_FIELD_NUMBER: _ClassVar[int]
    VERSION_TIMES_US_FIELD_NUMBER: _ClassVar[int]
    VIEW_IDS_FIELD_NUMBER: _ClassVar[int]
    STATEMENT_FIELD_NUMBER: _ClassVar[int]
    LABELS_CRC32_FIELD_NUMBER: _ClassVar[int]
    ROWS_OBJECT_FIELD_NUMBER: _ClassVar[int]
    LABEL_COLUMNS_FIELD_NUMBER: _ClassVar[int]
    LABEL_ORIGINS_FIELD_NUMBER: _ClassVar[int]
    name: str
    labels: str
    cut_off_column: str
    joins: _containers.RepeatedCompositeFieldContainer[JoinedFeatureGroup]
    feature_group_ids: _containers.RepeatedScalarFieldContainer[int]
    only_written_by_cut_off: bool
    feature_service: str
    feature_service_version: int
    rows: int
    created_by: str
    created_at_ms: int
    pinned: bool
    lost_because: str
    id: str
    label_versions: _containers.ScalarMap[int, int]
    version_times_us: _containers.ScalarMap[int, int]
    view_ids: _containers.ScalarMap[int, int]
    statement: _feature_store_pb2.ServiceStatement
    labels_crc32: int
    rows_object: int
    label_columns: int
    label_origins: _containers.ScalarMap[str, str]
    def __init__(self, name: _Optional[str] = ..., labels: _Optional[str] = ..., cut_off_column: _Optional[str] = ..., joins: _Optional[_Iterable[_Union[JoinedFeatureGroup, _Mapping]]] = ..., feature_group_ids: _Optional[_Iterable[int]] = ..., only_written_by_cut_off: _Optional[bool] = ..., feature_service: _Optional[str] = ..., feature_service_version: _Optional[int] = ..., rows: _Optional[int] = ..., created_by: _Optional[str] = ..., created_at_ms: _Optional[int] = ..., pinned: _Optional[bool] = ..., lost_because: _Optional[str] = ..., id: _Optional[str] = ..., label_versions: _Optional[_Mapping[int, int]] = ..., version_times_us: _Optional[_Mapping[int, int]] = ..., view_ids: _Optional[_Mapping[int, int]] = ..., statement: _Optional[_Union[_feature_store_pb2.ServiceStatement, _Mapping]] = ..., labels_crc32: _Optional[int] = ..., rows_object: _Optional[int] = ..., label_columns: _Optional[int] = ..., label_origins: _Optional[_Mapping[str, str]] = ...) -> None: ...

class TrainingSetName(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class ListTrainingSetsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListTrainingSetsResponse(_message.Message):
    __slots__ = ("training_sets",)
    TRAINING_SETS_FIELD_NUMBER: _ClassVar[int]
    training_sets: _containers.RepeatedCompositeFieldContainer[SavedTrainingSet]
    def __init__(self, training_sets: _Optional[_Iterable[_Union[SavedTrainingSet, _Mapping]]] = ...) -> None: ...

class PinTrainingSetRequest(_message.Message):
    __slots__ = ("name", "pinned")
    NAME_FIELD_NUMBER: _ClassVar[int]
    PINNED_FIELD_NUMBER: _ClassVar[int]
    name: str
    pinned: bool
    def __init__(self, name: _Optional[str] = ..., pinned: _Optional[bool] = ...) -> None: ...

class DeletedFeatureGroup(_message.Message):
    __slots__ = ("name", "id", "created_at_ms", "deleted_at_ms", "is_dropping", "table")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    CREATED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    DELETED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    IS_DROPPING_FIELD_NUMBER: _ClassVar[int]
    TABLE_FIELD_NUMBER: _ClassVar[int]
    name: str
    id: int
    created_at_ms: int
    deleted_at_ms: int
    is_dropping: bool
    table: OfflineTableStatus
    def __init__(self, name: _Optional[str] = ..., id: _Optional[int] = ..., created_at_ms: _Optional[int] = ..., deleted_at_ms: _Optional[int] = ..., is_dropping: _Optional[bool] = ..., table: _Optional[_Union[OfflineTableStatus, _Mapping]] = ...) -> None: ...

class WaitForOfflineRequest(_message.Message):
    __slots__ = ("feature_group", "timeout_ms", "reads")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    READS_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    timeout_ms: int
    reads: str
    def __init__(self, feature_group: _Optional[str] = ..., timeout_ms: _Optional[int] = ..., reads: _Optional[str] = ...) -> None: ...

class WaitForOfflineResponse(_message.Message):
    __slots__ = ("caught_up", "pending_events", "pending_shards")
    CAUGHT_UP_FIELD_NUMBER: _ClassVar[int]
    PENDING_EVENTS_FIELD_NUMBER: _ClassVar[int]
    PENDING_SHARDS_FIELD_NUMBER: _ClassVar[int]
    caught_up: bool
    pending_events: int
    pending_shards: _containers.RepeatedCompositeFieldContainer[PendingShard]
    def __init__(self, caught_up: _Optional[bool] = ..., pending_events: _Optional[int] = ..., pending_shards: _Optional[_Iterable[_Union[PendingShard, _Mapping]]] = ...) -> None: ...

class PendingShard(_message.Message):
    __slots__ = ("shard", "events")
    SHARD_FIELD_NUMBER: _ClassVar[int]
    EVENTS_FIELD_NUMBER: _ClassVar[int]
    shard: int
    events: int
    def __init__(self, shard: _Optional[int] = ..., events: _Optional[int] = ...) -> None: ...

class OfflineStatusRequest(_message.Message):
    __slots__ = ("feature_group", "only_deleted")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    ONLY_DELETED_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    only_deleted: bool
    def __init__(self, feature_group: _Optional[str] = ..., only_deleted: _Optional[bool] = ...) -> None: ...

class OfflineStatusResponse(_message.Message):
    __slots__ = ("tables", "deleted")
    TABLES_FIELD_NUMBER: _ClassVar[int]
    DELETED_FIELD_NUMBER: _ClassVar[int]
    tables: _containers.RepeatedCompositeFieldContainer[OfflineTableStatus]
    deleted: _containers.RepeatedCompositeFieldContainer[DeletedFeatureGroup]
    def __init__(self, tables: _Optional[_Iterable[_Union[OfflineTableStatus, _Mapping]]] = ..., deleted: _Optional[_Iterable[_Union[DeletedFeatureGroup, _Mapping]]] = ...) -> None: ...

class OfflineTableStatus(_message.Message):
    __slots__ = ("feature_group", "location", "error", "imported_files", "imported_rows", "imported", "suspended", "waiting_files", "refused_files", "refused", "removed", "version", "files", "bytes", "rows", "small_files", "rewritten_files", "retention_seconds", "removed_until_us", "has_erased_versions", "verified_at_ms", "damaged_files")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    LOCATION_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    IMPORTED_FILES_FIELD_NUMBER: _ClassVar[int]
    IMPORTED_ROWS_FIELD_NUMBER: _ClassVar[int]
    IMPORTED_FIELD_NUMBER: _ClassVar[int]
    SUSPENDED_FIELD_NUMBER: _ClassVar[int]
    WAITING_FILES_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FILES_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    REMOVED_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    FILES_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    SMALL_FILES_FIELD_NUMBER: _ClassVar[int]
    REWRITTEN_FILES_FIELD_NUMBER: _ClassVar[int]
    RETENTION_SECONDS_FIELD_NUMBER: _ClassVar[int]
    REMOVED_UNTIL_US_FIELD_NUMBER: _ClassVar[int]
    HAS_ERASED_VERSIONS_FIELD_NUMBER: _ClassVar[int]
    VERIFIED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    DAMAGED_FILES_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    location: str
    error: str
    imported_files: int
    imported_rows: int
    imported: _containers.RepeatedCompositeFieldContainer[ImportedFile]
    suspended: str
    waiting_files: int
    refused_files: int
    refused: _containers.RepeatedCompositeFieldContainer[OutsideFile]
    removed: _containers.RepeatedCompositeFieldContainer[OutsideFile]
    version: int
    files: int
    bytes: int
    rows: int
    small_files: int
    rewritten_files: int
    retention_seconds: int
    removed_until_us: int
    has_erased_versions: bool
    verified_at_ms: int
    damaged_files: int
    def __init__(self, feature_group: _Optional[str] = ..., location: _Optional[str] = ..., error: _Optional[str] = ..., imported_files: _Optional[int] = ..., imported_rows: _Optional[int] = ..., imported: _Optional[_Iterable[_Union[ImportedFile, _Mapping]]] = ..., suspended: _Optional[str] = ..., waiting_files: _Optional[int] = ..., refused_files: _Optional[int] = ..., refused: _Optional[_Iterable[_Union[OutsideFile, _Mapping]]] = ..., removed: _Optional[_Iterable[_Union[OutsideFile, _Mapping]]] = ..., version: _Optional[int] = ..., files: _Optional[int] = ..., bytes: _Optional[int] = ..., rows: _Optional[int] = ..., small_files: _Optional[int] = ..., rewritten_files: _Optional[int] = ..., retention_seconds: _Optional[int] = ..., removed_until_us: _Optional[int] = ..., has_erased_versions: _Optional[bool] = ..., verified_at_ms: _Optional[int] = ..., damaged_files: _Optional[int] = ...) -> None: ...

class ImportedFile(_message.Message):
    __slots__ = ("path", "rows", "imported_at_ms")
    PATH_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    IMPORTED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    path: str
    rows: int
    imported_at_ms: int
    def __init__(self, path: _Optional[str] = ..., rows: _Optional[int] = ..., imported_at_ms: _Optional[int] = ...) -> None: ...

class OutsideFile(_message.Message):
    __slots__ = ("path", "reason", "found_at_ms")
    PATH_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    FOUND_AT_MS_FIELD_NUMBER: _ClassVar[int]
    path: str
    reason: str
    found_at_ms: int
    def __init__(self, path: _Optional[str] = ..., reason: _Optional[str] = ..., found_at_ms: _Optional[int] = ...) -> None: ...

class SetBaselineRequest(_message.Message):
    __slots__ = ("feature_service", "version", "training_set", "ignored_features")
    FEATURE_SERVICE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    TRAINING_SET_FIELD_NUMBER: _ClassVar[int]
    IGNORED_FEATURES_FIELD_NUMBER: _ClassVar[int]
    feature_service: str
    version: int
    training_set: str
    ignored_features: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, feature_service: _Optional[str] = ..., version: _Optional[int] = ..., training_set: _Optional[str] = ..., ignored_features: _Optional[_Iterable[str]] = ...) -> None: ...

class MeasureSkewRequest(_message.Message):
    __slots__ = ("feature_service", "version", "since_us", "until_us")
    FEATURE_SERVICE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    SINCE_US_FIELD_NUMBER: _ClassVar[int]
    UNTIL_US_FIELD_NUMBER: _ClassVar[int]
    feature_service: str
    version: int
    since_us: int
    until_us: int
    def __init__(self, feature_service: _Optional[str] = ..., version: _Optional[int] = ..., since_us: _Optional[int] = ..., until_us: _Optional[int] = ...) -> None: ...

class SkewReport(_message.Message):
    __slots__ = ("feature_service", "since_us", "until_us", "computed_at_us", "logged_rows", "total", "features")
    FEATURE_SERVICE_FIELD_NUMBER: _ClassVar[int]
    SINCE_US_FIELD_NUMBER: _ClassVar[int]
    UNTIL_US_FIELD_NUMBER: _ClassVar[int]
    COMPUTED_AT_US_FIELD_NUMBER: _ClassVar[int]
    LOGGED_ROWS_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    feature_service: str
    since_us: int
    until_us: int
    computed_at_us: int
    logged_rows: int
    total: Skew
    features: _containers.RepeatedCompositeFieldContainer[Skew]
    def __init__(self, feature_service: _Optional[str] = ..., since_us: _Optional[int] = ..., until_us: _Optional[int] = ..., computed_at_us: _Optional[int] = ..., logged_rows: _Optional[int] = ..., total: _Optional[_Union[Skew, _Mapping]] = ..., features: _Optional[_Iterable[_Union[Skew, _Mapping]]] = ...) -> None: ...

class Skew(_message.Message):
    __slots__ = ("name", "compared_rows", "differing_rows", "causes")
    NAME_FIELD_NUMBER: _ClassVar[int]
    COMPARED_ROWS_FIELD_NUMBER: _ClassVar[int]
    DIFFERING_ROWS_FIELD_NUMBER: _ClassVar[int]
    CAUSES_FIELD_NUMBER: _ClassVar[int]
    name: str
    compared_rows: int
    differing_rows: int
    causes: _containers.RepeatedCompositeFieldContainer[SkewCause]
    def __init__(self, name: _Optional[str] = ..., compared_rows: _Optional[int] = ..., differing_rows: _Optional[int] = ..., causes: _Optional[_Iterable[_Union[SkewCause, _Mapping]]] = ...) -> None: ...

class SkewCause(_message.Message):
    __slots__ = ("cause", "rows", "example_log_id")
    CAUSE_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    EXAMPLE_LOG_ID_FIELD_NUMBER: _ClassVar[int]
    cause: str
    rows: int
    example_log_id: str
    def __init__(self, cause: _Optional[str] = ..., rows: _Optional[int] = ..., example_log_id: _Optional[str] = ...) -> None: ...

class ProfileRequest(_message.Message):
    __slots__ = ("feature_group", "training_set", "written_since_us")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    TRAINING_SET_FIELD_NUMBER: _ClassVar[int]
    WRITTEN_SINCE_US_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    training_set: str
    written_since_us: int
    def __init__(self, feature_group: _Optional[str] = ..., training_set: _Optional[str] = ..., written_since_us: _Optional[int] = ...) -> None: ...

class FeatureGroupProfile(_message.Message):
    __slots__ = ("feature_group", "computed_at_us", "table_version", "rows", "recent_rows", "newest_event_us", "last_write_us", "features", "expectations", "unreachable_nodes", "reverted_rows", "written_since_us", "lost_baselines", "records", "served")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    COMPUTED_AT_US_FIELD_NUMBER: _ClassVar[int]
    TABLE_VERSION_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    RECENT_ROWS_FIELD_NUMBER: _ClassVar[int]
    NEWEST_EVENT_US_FIELD_NUMBER: _ClassVar[int]
    LAST_WRITE_US_FIELD_NUMBER: _ClassVar[int]
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    EXPECTATIONS_FIELD_NUMBER: _ClassVar[int]
    UNREACHABLE_NODES_FIELD_NUMBER: _ClassVar[int]
    REVERTED_ROWS_FIELD_NUMBER: _ClassVar[int]
    WRITTEN_SINCE_US_FIELD_NUMBER: _ClassVar[int]
    LOST_BASELINES_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    SERVED_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    computed_at_us: int
    table_version: int
    rows: int
    recent_rows: int
    newest_event_us: int
    last_write_us: int
    features: _containers.RepeatedCompositeFieldContainer[FeatureProfile]
    expectations: _containers.RepeatedCompositeFieldContainer[ExpectationResult]
    unreachable_nodes: _containers.RepeatedScalarFieldContainer[int]
    reverted_rows: int
    written_since_us: int
    lost_baselines: _containers.RepeatedScalarFieldContainer[str]
    records: RecordTimes
    served: _containers.RepeatedCompositeFieldContainer[ServedFreshness]
    def __init__(self, feature_group: _Optional[str] = ..., computed_at_us: _Optional[int] = ..., table_version: _Optional[int] = ..., rows: _Optional[int] = ..., recent_rows: _Optional[int] = ..., newest_event_us: _Optional[int] = ..., last_write_us: _Optional[int] = ..., features: _Optional[_Iterable[_Union[FeatureProfile, _Mapping]]] = ..., expectations: _Optional[_Iterable[_Union[ExpectationResult, _Mapping]]] = ..., unreachable_nodes: _Optional[_Iterable[int]] = ..., reverted_rows: _Optional[int] = ..., written_since_us: _Optional[int] = ..., lost_baselines: _Optional[_Iterable[str]] = ..., records: _Optional[_Union[RecordTimes, _Mapping]] = ..., served: _Optional[_Iterable[_Union[ServedFreshness, _Mapping]]] = ...) -> None: ...

class RecordTimes(_message.Message):
    __slots__ = ("sampled_records", "is_sample", "percentiles_us")
    SAMPLED_RECORDS_FIELD_NUMBER: _ClassVar[int]
    IS_SAMPLE_FIELD_NUMBER: _ClassVar[int]
    PERCENTILES_US_FIELD_NUMBER: _ClassVar[int]
    sampled_records: int
    is_sample: bool
    percentiles_us: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, sampled_records: _Optional[int] = ..., is_sample: _Optional[bool] = ..., percentiles_us: _Optional[_Iterable[int]] = ...) -> None: ...

class ServedFreshness(_message.Message):
    __slots__ = ("feature_service", "role", "sampled_reads", "first_read_us", "last_read_us", "not_found_share", "expired_share", "age_percentiles_seconds")
    FEATURE_SERVICE_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    SAMPLED_READS_FIELD_NUMBER: _ClassVar[int]
    FIRST_READ_US_FIELD_NUMBER: _ClassVar[int]
    LAST_READ_US_FIELD_NUMBER: _ClassVar[int]
    NOT_FOUND_SHARE_FIELD_NUMBER: _ClassVar[int]
    EXPIRED_SHARE_FIELD_NUMBER: _ClassVar[int]
    AGE_PERCENTILES_SECONDS_FIELD_NUMBER: _ClassVar[int]
    feature_service: str
    role: str
    sampled_reads: int
    first_read_us: int
    last_read_us: int
    not_found_share: float
    expired_share: float
    age_percentiles_seconds: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, feature_service: _Optional[str] = ..., role: _Optional[str] = ..., sampled_reads: _Optional[int] = ..., first_read_us: _Optional[int] = ..., last_read_us: _Optional[int] = ..., not_found_share: _Optional[float] = ..., expired_share: _Optional[float] = ..., age_percentiles_seconds: _Optional[_Iterable[int]] = ...) -> None: ...

class FeatureProfile(_message.Message):
    __slots__ = ("name", "written", "served", "training", "written_for_training", "training_set", "drifts")
    NAME_FIELD_NUMBER: _ClassVar[int]
    WRITTEN_FIELD_NUMBER: _ClassVar[int]
    SERVED_FIELD_NUMBER: _ClassVar[int]
    TRAINING_FIELD_NUMBER: _ClassVar[int]
    WRITTEN_FOR_TRAINING_FIELD_NUMBER: _ClassVar[int]
    TRAINING_SET_FIELD_NUMBER: _ClassVar[int]
    DRIFTS_FIELD_NUMBER: _ClassVar[int]
    name: str
    written: Distribution
    served: Distribution
    training: Distribution
    written_for_training: Distribution
    training_set: str
    drifts: _containers.RepeatedCompositeFieldContainer[Drift]
    def __init__(self, name: _Optional[str] = ..., written: _Optional[_Union[Distribution, _Mapping]] = ..., served: _Optional[_Union[Distribution, _Mapping]] = ..., training: _Optional[_Union[Distribution, _Mapping]] = ..., written_for_training: _Optional[_Union[Distribution, _Mapping]] = ..., training_set: _Optional[str] = ..., drifts: _Optional[_Iterable[_Union[Drift, _Mapping]]] = ...) -> None: ...

class Distribution(_message.Message):
    __slots__ = ("rows", "sampled_rows", "null_share", "distinct_values", "quantiles", "frequent_values", "integer_quantiles", "omitted_values", "is_sample", "is_estimate")
    ROWS_FIELD_NUMBER: _ClassVar[int]
    SAMPLED_ROWS_FIELD_NUMBER: _ClassVar[int]
    NULL_SHARE_FIELD_NUMBER: _ClassVar[int]
    DISTINCT_VALUES_FIELD_NUMBER: _ClassVar[int]
    QUANTILES_FIELD_NUMBER: _ClassVar[int]
    FREQUENT_VALUES_FIELD_NUMBER: _ClassVar[int]
    INTEGER_QUANTILES_FIELD_NUMBER: _ClassVar[int]
    OMITTED_VALUES_FIELD_NUMBER: _ClassVar[int]
    IS_SAMPLE_FIELD_NUMBER: _ClassVar[int]
    IS_ESTIMATE_FIELD_NUMBER: _ClassVar[int]
    rows: int
    sampled_rows: int
    null_share: float
    distinct_values: int
    quantiles: _containers.RepeatedScalarFieldContainer[float]
    frequent_values: _containers.RepeatedCompositeFieldContainer[FrequentValue]
    integer_quantiles: _containers.RepeatedScalarFieldContainer[int]
    omitted_values: int
    is_sample: bool
    is_estimate: bool
    def __init__(self, rows: _Optional[int] = ..., sampled_rows: _Optional[int] = ..., null_share: _Optional[float] = ..., distinct_values: _Optional[int] = ..., quantiles: _Optional[_Iterable[float]] = ..., frequent_values: _Optional[_Iterable[_Union[FrequentValue, _Mapping]]] = ..., integer_quantiles: _Optional[_Iterable[int]] = ..., omitted_values: _Optional[int] = ..., is_sample: _Optional[bool] = ..., is_estimate: _Optional[bool] = ...) -> None: ...

class FrequentValue(_message.Message):
    __slots__ = ("value", "share")
    VALUE_FIELD_NUMBER: _ClassVar[int]
    SHARE_FIELD_NUMBER: _ClassVar[int]
    value: str
    share: float
    def __init__(self, value: _Optional[str] = ..., share: _Optional[float] = ...) -> None: ...

class Drift(_message.Message):
    __slots__ = ("drifted", "is_served", "training_set", "feature_service", "ratio", "sentence", "since_us", "principals", "only_nulls")
    DRIFTED_FIELD_NUMBER: _ClassVar[int]
    IS_SERVED_FIELD_NUMBER: _ClassVar[int]
    TRAINING_SET_FIELD_NUMBER: _ClassVar[int]
    FEATURE_SERVICE_FIELD_NUMBER: _ClassVar[int]
    RATIO_FIELD_NUMBER: _ClassVar[int]
    SENTENCE_FIELD_NUMBER: _ClassVar[int]
    SINCE_US_FIELD_NUMBER: _ClassVar[int]
    PRINCIPALS_FIELD_NUMBER: _ClassVar[int]
    ONLY_NULLS_FIELD_NUMBER: _ClassVar[int]
    drifted: bool
    is_served: bool
    training_set: str
    feature_service: str
    ratio: float
    sentence: str
    since_us: int
    principals: _containers.RepeatedScalarFieldContainer[str]
    only_nulls: bool
    def __init__(self, drifted: _Optional[bool] = ..., is_served: _Optional[bool] = ..., training_set: _Optional[str] = ..., feature_service: _Optional[str] = ..., ratio: _Optional[float] = ..., sentence: _Optional[str] = ..., since_us: _Optional[int] = ..., principals: _Optional[_Iterable[str]] = ..., only_nulls: _Optional[bool] = ...) -> None: ...

class ExpectationResult(_message.Message):
    __slots__ = ("expectation", "state", "observed")
    EXPECTATION_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    OBSERVED_FIELD_NUMBER: _ClassVar[int]
    expectation: str
    state: ExpectationState
    observed: str
    def __init__(self, expectation: _Optional[str] = ..., state: _Optional[_Union[ExpectationState, str]] = ..., observed: _Optional[str] = ...) -> None: ...

class GetLineageRequest(_message.Message):
    __slots__ = ("name", "kind")
    NAME_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    name: str
    kind: str
    def __init__(self, name: _Optional[str] = ..., kind: _Optional[str] = ...) -> None: ...

class Lineage(_message.Message):
    __slots__ = ("nodes", "edges")
    NODES_FIELD_NUMBER: _ClassVar[int]
    EDGES_FIELD_NUMBER: _ClassVar[int]
    nodes: _containers.RepeatedCompositeFieldContainer[LineageNode]
    edges: _containers.RepeatedCompositeFieldContainer[LineageEdge]
    def __init__(self, nodes: _Optional[_Iterable[_Union[LineageNode, _Mapping]]] = ..., edges: _Optional[_Iterable[_Union[LineageEdge, _Mapping]]] = ...) -> None: ...

class LineageNode(_message.Message):
    __slots__ = ("id", "kind", "name", "version", "is_current", "owner", "is_selected")
    ID_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    IS_CURRENT_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    IS_SELECTED_FIELD_NUMBER: _ClassVar[int]
    id: str
    kind: str
    name: str
    version: int
    is_current: bool
    owner: str
    is_selected: bool
    def __init__(self, id: _Optional[str] = ..., kind: _Optional[str] = ..., name: _Optional[str] = ..., version: _Optional[int] = ..., is_current: _Optional[bool] = ..., owner: _Optional[str] = ..., is_selected: _Optional[bool] = ...) -> None: ...

class LineageEdge(_message.Message):
    __slots__ = ("upstream", "downstream")
    UPSTREAM_FIELD_NUMBER: _ClassVar[int]
    DOWNSTREAM_FIELD_NUMBER: _ClassVar[int]
    upstream: str
    downstream: str
    def __init__(self, upstream: _Optional[str] = ..., downstream: _Optional[str] = ...) -> None: ...

class GetGroupUsageRequest(_message.Message):
    __slots__ = ("feature_group", "days")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    DAYS_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    days: int
    def __init__(self, feature_group: _Optional[str] = ..., days: _Optional[int] = ...) -> None: ...

class GetGroupUsageResponse(_message.Message):
    __slots__ = ("groups",)
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    groups: _containers.RepeatedCompositeFieldContainer[GroupUsage]
    def __init__(self, groups: _Optional[_Iterable[_Union[GroupUsage, _Mapping]]] = ...) -> None: ...

class GroupUsage(_message.Message):
    __slots__ = ("feature_group", "counted_since_ms", "principals", "features")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    COUNTED_SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    PRINCIPALS_FIELD_NUMBER: _ClassVar[int]
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    counted_since_ms: int
    principals: _containers.RepeatedCompositeFieldContainer[PrincipalUsage]
    features: _containers.RepeatedCompositeFieldContainer[FeatureUsage]
    def __init__(self, feature_group: _Optional[str] = ..., counted_since_ms: _Optional[int] = ..., principals: _Optional[_Iterable[_Union[PrincipalUsage, _Mapping]]] = ..., features: _Optional[_Iterable[_Union[FeatureUsage, _Mapping]]] = ...) -> None: ...

class PrincipalUsage(_message.Message):
    __slots__ = ("principal", "kind", "feature_service", "count", "last_at_ms", "features", "has_read_all")
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    FEATURE_SERVICE_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    LAST_AT_MS_FIELD_NUMBER: _ClassVar[int]
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    HAS_READ_ALL_FIELD_NUMBER: _ClassVar[int]
    principal: str
    kind: str
    feature_service: str
    count: int
    last_at_ms: int
    features: _containers.RepeatedScalarFieldContainer[str]
    has_read_all: bool
    def __init__(self, principal: _Optional[str] = ..., kind: _Optional[str] = ..., feature_service: _Optional[str] = ..., count: _Optional[int] = ..., last_at_ms: _Optional[int] = ..., features: _Optional[_Iterable[str]] = ..., has_read_all: _Optional[bool] = ...) -> None: ...

class FeatureUsage(_message.Message):
    __slots__ = ("name", "state", "last_named_day_ms")
    NAME_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    LAST_NAMED_DAY_MS_FIELD_NUMBER: _ClassVar[int]
    name: str
    state: str
    last_named_day_ms: int
    def __init__(self, name: _Optional[str] = ..., state: _Optional[str] = ..., last_named_day_ms: _Optional[int] = ...) -> None: ...
