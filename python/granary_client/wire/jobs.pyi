from . import query as _query_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class JobKind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    JOB_KIND_UNSPECIFIED: _ClassVar[JobKind]
    JOB_KIND_LOAD: _ClassVar[JobKind]
    JOB_KIND_PURGE: _ClassVar[JobKind]
    JOB_KIND_DROP: _ClassVar[JobKind]
    JOB_KIND_REVERT: _ClassVar[JobKind]
    JOB_KIND_OPTIMIZE: _ClassVar[JobKind]
    JOB_KIND_VACUUM: _ClassVar[JobKind]
    JOB_KIND_RUN: _ClassVar[JobKind]
    JOB_KIND_BACKFILL: _ClassVar[JobKind]
    JOB_KIND_VERIFY: _ClassVar[JobKind]

class JobState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    JOB_STATE_UNSPECIFIED: _ClassVar[JobState]
    JOB_STATE_RUNNING: _ClassVar[JobState]
    JOB_STATE_SUCCEEDED: _ClassVar[JobState]
    JOB_STATE_FAILED: _ClassVar[JobState]
    JOB_STATE_CANCELLED: _ClassVar[JobState]

class CsvEscape(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    CSV_ESCAPE_UNSPECIFIED: _ClassVar[CsvEscape]
    CSV_ESCAPE_QUOTE: _ClassVar[CsvEscape]
    CSV_ESCAPE_BACKSLASH: _ClassVar[CsvEscape]

class KnownFileState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    KNOWN_FILE_STATE_UNSPECIFIED: _ClassVar[KnownFileState]
    KNOWN_FILE_STATE_LOADED: _ClassVar[KnownFileState]
    KNOWN_FILE_STATE_DUPLICATE: _ClassVar[KnownFileState]
    KNOWN_FILE_STATE_UNFINISHED: _ClassVar[KnownFileState]
    KNOWN_FILE_STATE_CHANGED: _ClassVar[KnownFileState]
JOB_KIND_UNSPECIFIED: JobKind
JOB_KIND_LOAD: JobKind
JOB_KIND_PURGE: JobKind
JOB_KIND_DROP: JobKind
JOB_KIND_REVERT: JobKind
JOB_KIND_OPTIMIZE: JobKind
JOB_KIND_VACUUM: JobKind
JOB_KIND_RUN: JobKind
JOB_KIND_BACKFILL: JobKind
JOB_KIND_VERIFY: JobKind
JOB_STATE_UNSPECIFIED: JobState
JOB_STATE_RUNNING: JobState
JOB_STATE_SUCCEEDED: JobState
JOB_STATE_FAILED: JobState
JOB_STATE_CANCELLED: JobState
CSV_ESCAPE_UNSPECIFIED: CsvEscape
CSV_ESCAPE_QUOTE: CsvEscape
CSV_ESCAPE_BACKSLASH: CsvEscape
KNOWN_FILE_STATE_UNSPECIFIED: KnownFileState
KNOWN_FILE_STATE_LOADED: KnownFileState
KNOWN_FILE_STATE_DUPLICATE: KnownFileState
KNOWN_FILE_STATE_UNFINISHED: KnownFileState
KNOWN_FILE_STATE_CHANGED: KnownFileState

class Job(_message.Message):
    __slots__ = ("id", "kind", "feature_group", "state", "created_by", "created_at_ms", "updated_at_ms", "attempts", "is_cancellable", "progress", "error", "load", "purge", "drop", "revert", "optimize", "vacuum", "runs", "verify")
    ID_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    CREATED_BY_FIELD_NUMBER: _ClassVar[int]
    CREATED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    UPDATED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    IS_CANCELLABLE_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    LOAD_FIELD_NUMBER: _ClassVar[int]
    PURGE_FIELD_NUMBER: _ClassVar[int]
    DROP_FIELD_NUMBER: _ClassVar[int]
    REVERT_FIELD_NUMBER: _ClassVar[int]
    OPTIMIZE_FIELD_NUMBER: _ClassVar[int]
    VACUUM_FIELD_NUMBER: _ClassVar[int]
    RUNS_FIELD_NUMBER: _ClassVar[int]
    VERIFY_FIELD_NUMBER: _ClassVar[int]
    id: str
    kind: JobKind
    feature_group: str
    state: JobState
    created_by: str
    created_at_ms: int
    updated_at_ms: int
    attempts: int
    is_cancellable: bool
    progress: JobProgress
    error: JobError
    load: LoadResponse
    purge: PurgeReceipt
    drop: DropFeatureGroupResponse
    revert: RevertResponse
    optimize: OptimizeResponse
    vacuum: VacuumResponse
    runs: RunsResponse
    verify: VerifyTableResponse
    def __init__(self, id: _Optional[str] = ..., kind: _Optional[_Union[JobKind, str]] = ..., feature_group: _Optional[str] = ..., state: _Optional[_Union[JobState, str]] = ..., created_by: _Optional[str] = ..., created_at_ms: _Optional[int] = ..., updated_at_ms: _Optional[int] = ..., attempts: _Optional[int] = ..., is_cancellable: _Optional[bool] = ..., progress: _Optional[_Union[JobProgress, _Mapping]] = ..., error: _Optional[_Union[JobError, _Mapping]] = ..., load: _Optional[_Union[LoadResponse, _Mapping]] = ..., purge: _Optional[_Union[PurgeReceipt, _Mapping]] = ..., drop: _Optional[_Union[DropFeatureGroupResponse, _Mapping]] = ..., revert: _Optional[_Union[RevertResponse, _Mapping]] = ..., optimize: _Optional[_Union[OptimizeResponse, _Mapping]] = ..., vacuum: _Optional[_Union[VacuumResponse, _Mapping]] = ..., runs: _Optional[_Union[RunsResponse, _Mapping]] = ..., verify: _Optional[_Union[VerifyTableResponse, _Mapping]] = ...) -> None: ...

class JobProgress(_message.Message):
    __slots__ = ("step", "done", "total", "unit")
    STEP_FIELD_NUMBER: _ClassVar[int]
    DONE_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    UNIT_FIELD_NUMBER: _ClassVar[int]
    step: str
    done: int
    total: int
    unit: str
    def __init__(self, step: _Optional[str] = ..., done: _Optional[int] = ..., total: _Optional[int] = ..., unit: _Optional[str] = ...) -> None: ...

class JobError(_message.Message):
    __slots__ = ("kind", "message")
    KIND_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    kind: str
    message: str
    def __init__(self, kind: _Optional[str] = ..., message: _Optional[str] = ...) -> None: ...

class GetJobRequest(_message.Message):
    __slots__ = ("id", "wait_ms")
    ID_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    id: str
    wait_ms: int
    def __init__(self, id: _Optional[str] = ..., wait_ms: _Optional[int] = ...) -> None: ...

class ListJobsRequest(_message.Message):
    __slots__ = ("feature_group", "only_running", "limit")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    ONLY_RUNNING_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    only_running: bool
    limit: int
    def __init__(self, feature_group: _Optional[str] = ..., only_running: _Optional[bool] = ..., limit: _Optional[int] = ...) -> None: ...

class ListJobsResponse(_message.Message):
    __slots__ = ("jobs",)
    JOBS_FIELD_NUMBER: _ClassVar[int]
    jobs: _containers.RepeatedCompositeFieldContainer[Job]
    def __init__(self, jobs: _Optional[_Iterable[_Union[Job, _Mapping]]] = ...) -> None: ...

class CancelJobRequest(_message.Message):
    __slots__ = ("id",)
    ID_FIELD_NUMBER: _ClassVar[int]
    id: str
    def __init__(self, id: _Optional[str] = ...) -> None: ...

class OptimizeRequest(_message.Message):
    __slots__ = ("feature_group", "dry_run")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    dry_run: bool
    def __init__(self, feature_group: _Optional[str] = ..., dry_run: _Optional[bool] = ...) -> None: ...

class OptimizeResponse(_message.Message):
    __slots__ = ("dry_run", "files", "bytes", "removed_files", "added_files", "freed_names")
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    FILES_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    REMOVED_FILES_FIELD_NUMBER: _ClassVar[int]
    ADDED_FILES_FIELD_NUMBER: _ClassVar[int]
    FREED_NAMES_FIELD_NUMBER: _ClassVar[int]
    dry_run: bool
    files: int
    bytes: int
    removed_files: int
    added_files: int
    freed_names: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, dry_run: _Optional[bool] = ..., files: _Optional[int] = ..., bytes: _Optional[int] = ..., removed_files: _Optional[int] = ..., added_files: _Optional[int] = ..., freed_names: _Optional[_Iterable[str]] = ...) -> None: ...

class VacuumRequest(_message.Message):
    __slots__ = ("feature_group", "grace_ms", "dry_run")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    GRACE_MS_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    grace_ms: int
    dry_run: bool
    def __init__(self, feature_group: _Optional[str] = ..., grace_ms: _Optional[int] = ..., dry_run: _Optional[bool] = ...) -> None: ...

class VacuumResponse(_message.Message):
    __slots__ = ("dry_run", "files", "bytes", "recent_files", "pinned_files")
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    FILES_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    RECENT_FILES_FIELD_NUMBER: _ClassVar[int]
    PINNED_FILES_FIELD_NUMBER: _ClassVar[int]
    dry_run: bool
    files: int
    bytes: int
    recent_files: int
    pinned_files: int
    def __init__(self, dry_run: _Optional[bool] = ..., files: _Optional[int] = ..., bytes: _Optional[int] = ..., recent_files: _Optional[int] = ..., pinned_files: _Optional[int] = ...) -> None: ...

class VerifyTableRequest(_message.Message):
    __slots__ = ("feature_group",)
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    def __init__(self, feature_group: _Optional[str] = ...) -> None: ...

class VerifyTableResponse(_message.Message):
    __slots__ = ("files", "bytes", "files_without_checksums", "damaged_count", "damaged_files")
    FILES_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    FILES_WITHOUT_CHECKSUMS_FIELD_NUMBER: _ClassVar[int]
    DAMAGED_COUNT_FIELD_NUMBER: _ClassVar[int]
    DAMAGED_FILES_FIELD_NUMBER: _ClassVar[int]
    files: int
    bytes: int
    files_without_checksums: int
    damaged_count: int
    damaged_files: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, files: _Optional[int] = ..., bytes: _Optional[int] = ..., files_without_checksums: _Optional[int] = ..., damaged_count: _Optional[int] = ..., damaged_files: _Optional[_Iterable[str]] = ...) -> None: ...

class LoadRequest(_message.Message):
    __slots__ = ("options", "ipc", "commit", "file", "text")
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    IPC_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    FILE_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    options: LoadOptions
    ipc: bytes
    commit: bool
    file: int
    text: bytes
    def __init__(self, options: _Optional[_Union[LoadOptions, _Mapping]] = ..., ipc: _Optional[bytes] = ..., commit: _Optional[bool] = ..., file: _Optional[int] = ..., text: _Optional[bytes] = ...) -> None: ...

class LoadOptions(_message.Message):
    __slots__ = ("feature_group", "load_id", "online", "files", "again", "time_zone", "csv_escape", "csv_null", "select", "filter", "merged_features", "records_per_second")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    LOAD_ID_FIELD_NUMBER: _ClassVar[int]
    ONLINE_FIELD_NUMBER: _ClassVar[int]
    FILES_FIELD_NUMBER: _ClassVar[int]
    AGAIN_FIELD_NUMBER: _ClassVar[int]
    TIME_ZONE_FIELD_NUMBER: _ClassVar[int]
    CSV_ESCAPE_FIELD_NUMBER: _ClassVar[int]
    CSV_NULL_FIELD_NUMBER: _ClassVar[int]
    SELECT_FIELD_NUMBER: _ClassVar[int]
    FILTER_FIELD_NUMBER: _ClassVar[int]
    MERGED_FEATURES_FIELD_NUMBER: _ClassVar[int]
    RECORDS_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    load_id: str
    online: bool
    files: _containers.RepeatedCompositeFieldContainer[LoadFile]
    again: bool
    time_zone: str
    csv_escape: CsvEscape
    csv_null: str
    select: str
    filter: str
    merged_features: _containers.RepeatedScalarFieldContainer[str]
    records_per_second: int
    def __init__(self, feature_group: _Optional[str] = ..., load_id: _Optional[str] = ..., online: _Optional[bool] = ..., files: _Optional[_Iterable[_Union[LoadFile, _Mapping]]] = ..., again: _Optional[bool] = ..., time_zone: _Optional[str] = ..., csv_escape: _Optional[_Union[CsvEscape, str]] = ..., csv_null: _Optional[str] = ..., select: _Optional[str] = ..., filter: _Optional[str] = ..., merged_features: _Optional[_Iterable[str]] = ..., records_per_second: _Optional[int] = ...) -> None: ...

class LoadFile(_message.Message):
    __slots__ = ("path", "directory", "sha256", "modified_at_ms")
    PATH_FIELD_NUMBER: _ClassVar[int]
    DIRECTORY_FIELD_NUMBER: _ClassVar[int]
    SHA256_FIELD_NUMBER: _ClassVar[int]
    MODIFIED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    path: str
    directory: str
    sha256: bytes
    modified_at_ms: int
    def __init__(self, path: _Optional[str] = ..., directory: _Optional[str] = ..., sha256: _Optional[bytes] = ..., modified_at_ms: _Optional[int] = ...) -> None: ...

class LoadResponse(_message.Message):
    __slots__ = ("already_loaded", "rows", "files", "online_records", "invalid_rows", "first_invalid_rows", "known_files", "missing_features", "unchanged_rows", "purged_rows")
    ALREADY_LOADED_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    FILES_FIELD_NUMBER: _ClassVar[int]
    ONLINE_RECORDS_FIELD_NUMBER: _ClassVar[int]
    INVALID_ROWS_FIELD_NUMBER: _ClassVar[int]
    FIRST_INVALID_ROWS_FIELD_NUMBER: _ClassVar[int]
    KNOWN_FILES_FIELD_NUMBER: _ClassVar[int]
    MISSING_FEATURES_FIELD_NUMBER: _ClassVar[int]
    UNCHANGED_ROWS_FIELD_NUMBER: _ClassVar[int]
    PURGED_ROWS_FIELD_NUMBER: _ClassVar[int]
    already_loaded: bool
    rows: int
    files: int
    online_records: int
    invalid_rows: int
    first_invalid_rows: _containers.RepeatedCompositeFieldContainer[InvalidRow]
    known_files: _containers.RepeatedCompositeFieldContainer[KnownFile]
    missing_features: _containers.RepeatedScalarFieldContainer[str]
    unchanged_rows: int
    purged_rows: int
    def __init__(self, already_loaded: _Optional[bool] = ..., rows: _Optional[int] = ..., files: _Optional[int] = ..., online_records: _Optional[int] = ..., invalid_rows: _Optional[int] = ..., first_invalid_rows: _Optional[_Iterable[_Union[InvalidRow, _Mapping]]] = ..., known_files: _Optional[_Iterable[_Union[KnownFile, _Mapping]]] = ..., missing_features: _Optional[_Iterable[str]] = ..., unchanged_rows: _Optional[int] = ..., purged_rows: _Optional[int] = ...) -> None: ...

class InvalidRow(_message.Message):
    __slots__ = ("row", "reason", "file", "path")
    ROW_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    FILE_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    row: int
    reason: str
    file: int
    path: str
    def __init__(self, row: _Optional[int] = ..., reason: _Optional[str] = ..., file: _Optional[int] = ..., path: _Optional[str] = ...) -> None: ...

class KnownFile(_message.Message):
    __slots__ = ("file", "state", "load_id", "loaded_at_ms", "later_loads")
    FILE_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    LOAD_ID_FIELD_NUMBER: _ClassVar[int]
    LOADED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    LATER_LOADS_FIELD_NUMBER: _ClassVar[int]
    file: int
    state: KnownFileState
    load_id: str
    loaded_at_ms: int
    later_loads: int
    def __init__(self, file: _Optional[int] = ..., state: _Optional[_Union[KnownFileState, str]] = ..., load_id: _Optional[str] = ..., loaded_at_ms: _Optional[int] = ..., later_loads: _Optional[int] = ...) -> None: ...

class PurgeRequest(_message.Message):
    __slots__ = ("feature_group", "records", "backups")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    BACKUPS_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    records: _containers.RepeatedScalarFieldContainer[str]
    backups: bool
    def __init__(self, feature_group: _Optional[str] = ..., records: _Optional[_Iterable[str]] = ..., backups: _Optional[bool] = ...) -> None: ...

class PurgeReceipt(_message.Message):
    __slots__ = ("feature_group", "record_hashes", "nodes", "erased_rows", "rewritten_files", "deleted_files", "oldest_version", "lost_pins", "completed_at_ms", "not_reached", "deleted_feature_group_ids", "erased_queries", "in_backup_until_ms")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    RECORD_HASHES_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    ERASED_ROWS_FIELD_NUMBER: _ClassVar[int]
    REWRITTEN_FILES_FIELD_NUMBER: _ClassVar[int]
    DELETED_FILES_FIELD_NUMBER: _ClassVar[int]
    OLDEST_VERSION_FIELD_NUMBER: _ClassVar[int]
    LOST_PINS_FIELD_NUMBER: _ClassVar[int]
    COMPLETED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    NOT_REACHED_FIELD_NUMBER: _ClassVar[int]
    DELETED_FEATURE_GROUP_IDS_FIELD_NUMBER: _ClassVar[int]
    ERASED_QUERIES_FIELD_NUMBER: _ClassVar[int]
    IN_BACKUP_UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    record_hashes: _containers.RepeatedScalarFieldContainer[str]
    nodes: _containers.RepeatedScalarFieldContainer[int]
    erased_rows: int
    rewritten_files: int
    deleted_files: int
    oldest_version: int
    lost_pins: _containers.RepeatedScalarFieldContainer[str]
    completed_at_ms: int
    not_reached: _containers.RepeatedScalarFieldContainer[str]
    deleted_feature_group_ids: _containers.RepeatedScalarFieldContainer[int]
    erased_queries: int
    in_backup_until_ms: int
    def __init__(self, feature_group: _Optional[str] = ..., record_hashes: _Optional[_Iterable[str]] = ..., nodes: _Optional[_Iterable[int]] = ..., erased_rows: _Optional[int] = ..., rewritten_files: _Optional[int] = ..., deleted_files: _Optional[int] = ..., oldest_version: _Optional[int] = ..., lost_pins: _Optional[_Iterable[str]] = ..., completed_at_ms: _Optional[int] = ..., not_reached: _Optional[_Iterable[str]] = ..., deleted_feature_group_ids: _Optional[_Iterable[int]] = ..., erased_queries: _Optional[int] = ..., in_backup_until_ms: _Optional[int] = ...) -> None: ...

class DropFeatureGroupRequest(_message.Message):
    __slots__ = ("feature_group", "id", "backups")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    BACKUPS_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    id: int
    backups: bool
    def __init__(self, feature_group: _Optional[str] = ..., id: _Optional[int] = ..., backups: _Optional[bool] = ...) -> None: ...

class DropFeatureGroupResponse(_message.Message):
    __slots__ = ("dropped", "deleted_files", "in_backup_until_ms", "not_reached")
    DROPPED_FIELD_NUMBER: _ClassVar[int]
    DELETED_FILES_FIELD_NUMBER: _ClassVar[int]
    IN_BACKUP_UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    NOT_REACHED_FIELD_NUMBER: _ClassVar[int]
    dropped: _containers.RepeatedCompositeFieldContainer[_query_pb2.DeletedFeatureGroup]
    deleted_files: int
    in_backup_until_ms: int
    not_reached: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, dropped: _Optional[_Iterable[_Union[_query_pb2.DeletedFeatureGroup, _Mapping]]] = ..., deleted_files: _Optional[int] = ..., in_backup_until_ms: _Optional[int] = ..., not_reached: _Optional[_Iterable[str]] = ...) -> None: ...

class DescribeBackupRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class BackupStatus(_message.Message):
    __slots__ = ("location", "is_enabled", "restorable", "gaps", "base_bytes", "log_bytes", "verified_at_ms", "problems")
    LOCATION_FIELD_NUMBER: _ClassVar[int]
    IS_ENABLED_FIELD_NUMBER: _ClassVar[int]
    RESTORABLE_FIELD_NUMBER: _ClassVar[int]
    GAPS_FIELD_NUMBER: _ClassVar[int]
    BASE_BYTES_FIELD_NUMBER: _ClassVar[int]
    LOG_BYTES_FIELD_NUMBER: _ClassVar[int]
    VERIFIED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    PROBLEMS_FIELD_NUMBER: _ClassVar[int]
    location: str
    is_enabled: bool
    restorable: _containers.RepeatedCompositeFieldContainer[BackupPeriod]
    gaps: _containers.RepeatedCompositeFieldContainer[BackupPeriod]
    base_bytes: int
    log_bytes: int
    verified_at_ms: int
    problems: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, location: _Optional[str] = ..., is_enabled: _Optional[bool] = ..., restorable: _Optional[_Iterable[_Union[BackupPeriod, _Mapping]]] = ..., gaps: _Optional[_Iterable[_Union[BackupPeriod, _Mapping]]] = ..., base_bytes: _Optional[int] = ..., log_bytes: _Optional[int] = ..., verified_at_ms: _Optional[int] = ..., problems: _Optional[_Iterable[str]] = ...) -> None: ...

class BackupPeriod(_message.Message):
    __slots__ = ("from_ms", "until_ms")
    FROM_MS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    from_ms: int
    until_ms: int
    def __init__(self, from_ms: _Optional[int] = ..., until_ms: _Optional[int] = ...) -> None: ...

class SetRetentionRequest(_message.Message):
    __slots__ = ("feature_group", "retention_seconds", "history_reloaded")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    RETENTION_SECONDS_FIELD_NUMBER: _ClassVar[int]
    HISTORY_RELOADED_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    retention_seconds: int
    history_reloaded: bool
    def __init__(self, feature_group: _Optional[str] = ..., retention_seconds: _Optional[int] = ..., history_reloaded: _Optional[bool] = ...) -> None: ...

class SetRetentionResponse(_message.Message):
    __slots__ = ("removed_until_us",)
    REMOVED_UNTIL_US_FIELD_NUMBER: _ClassVar[int]
    removed_until_us: int
    def __init__(self, removed_until_us: _Optional[int] = ...) -> None: ...

class AcceptDataLossRequest(_message.Message):
    __slots__ = ("feature_group", "dry_run")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    dry_run: bool
    def __init__(self, feature_group: _Optional[str] = ..., dry_run: _Optional[bool] = ...) -> None: ...

class AcceptDataLossResponse(_message.Message):
    __slots__ = ("accepted", "lost", "has_lost_loads", "has_replaced_commits", "has_waiting_files", "damaged_files", "foreign_versions")
    ACCEPTED_FIELD_NUMBER: _ClassVar[int]
    LOST_FIELD_NUMBER: _ClassVar[int]
    HAS_LOST_LOADS_FIELD_NUMBER: _ClassVar[int]
    HAS_REPLACED_COMMITS_FIELD_NUMBER: _ClassVar[int]
    HAS_WAITING_FILES_FIELD_NUMBER: _ClassVar[int]
    DAMAGED_FILES_FIELD_NUMBER: _ClassVar[int]
    FOREIGN_VERSIONS_FIELD_NUMBER: _ClassVar[int]
    accepted: bool
    lost: _containers.RepeatedCompositeFieldContainer[LostEvents]
    has_lost_loads: bool
    has_replaced_commits: bool
    has_waiting_files: bool
    damaged_files: _containers.RepeatedScalarFieldContainer[str]
    foreign_versions: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, accepted: _Optional[bool] = ..., lost: _Optional[_Iterable[_Union[LostEvents, _Mapping]]] = ..., has_lost_loads: _Optional[bool] = ..., has_replaced_commits: _Optional[bool] = ..., has_waiting_files: _Optional[bool] = ..., damaged_files: _Optional[_Iterable[str]] = ..., foreign_versions: _Optional[_Iterable[int]] = ...) -> None: ...

class LostEvents(_message.Message):
    __slots__ = ("stream", "after", "until")
    STREAM_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    UNTIL_FIELD_NUMBER: _ClassVar[int]
    stream: str
    after: int
    until: int
    def __init__(self, stream: _Optional[str] = ..., after: _Optional[int] = ..., until: _Optional[int] = ...) -> None: ...

class RevertRequest(_message.Message):
    __slots__ = ("feature_group", "written_from_us", "written_until_us", "principal", "apply")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    WRITTEN_FROM_US_FIELD_NUMBER: _ClassVar[int]
    WRITTEN_UNTIL_US_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    APPLY_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    written_from_us: int
    written_until_us: int
    principal: str
    apply: bool
    def __init__(self, feature_group: _Optional[str] = ..., written_from_us: _Optional[int] = ..., written_until_us: _Optional[int] = ..., principal: _Optional[str] = ..., apply: _Optional[bool] = ...) -> None: ...

class RevertResponse(_message.Message):
    __slots__ = ("events", "records", "puts", "deletes", "corrected_events", "reverted_events", "online_records", "dependent_updates", "unrestored_records", "online_only_records", "examples", "unrestored_examples", "records_beyond_retention", "examples_beyond_retention", "may_miss_removed_events", "applied", "written_from_us", "written_until_us", "principal")
    EVENTS_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    PUTS_FIELD_NUMBER: _ClassVar[int]
    DELETES_FIELD_NUMBER: _ClassVar[int]
    CORRECTED_EVENTS_FIELD_NUMBER: _ClassVar[int]
    REVERTED_EVENTS_FIELD_NUMBER: _ClassVar[int]
    ONLINE_RECORDS_FIELD_NUMBER: _ClassVar[int]
    DEPENDENT_UPDATES_FIELD_NUMBER: _ClassVar[int]
    UNRESTORED_RECORDS_FIELD_NUMBER: _ClassVar[int]
    ONLINE_ONLY_RECORDS_FIELD_NUMBER: _ClassVar[int]
    EXAMPLES_FIELD_NUMBER: _ClassVar[int]
    UNRESTORED_EXAMPLES_FIELD_NUMBER: _ClassVar[int]
    RECORDS_BEYOND_RETENTION_FIELD_NUMBER: _ClassVar[int]
    EXAMPLES_BEYOND_RETENTION_FIELD_NUMBER: _ClassVar[int]
    MAY_MISS_REMOVED_EVENTS_FIELD_NUMBER: _ClassVar[int]
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    WRITTEN_FROM_US_FIELD_NUMBER: _ClassVar[int]
    WRITTEN_UNTIL_US_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    events: int
    records: int
    puts: int
    deletes: int
    corrected_events: int
    reverted_events: int
    online_records: int
    dependent_updates: int
    unrestored_records: int
    online_only_records: int
    examples: _containers.RepeatedCompositeFieldContainer[RevertChange]
    unrestored_examples: _containers.RepeatedScalarFieldContainer[str]
    records_beyond_retention: int
    examples_beyond_retention: _containers.RepeatedScalarFieldContainer[str]
    may_miss_removed_events: bool
    applied: bool
    written_from_us: int
    written_until_us: int
    principal: str
    def __init__(self, events: _Optional[int] = ..., records: _Optional[int] = ..., puts: _Optional[int] = ..., deletes: _Optional[int] = ..., corrected_events: _Optional[int] = ..., reverted_events: _Optional[int] = ..., online_records: _Optional[int] = ..., dependent_updates: _Optional[int] = ..., unrestored_records: _Optional[int] = ..., online_only_records: _Optional[int] = ..., examples: _Optional[_Iterable[_Union[RevertChange, _Mapping]]] = ..., unrestored_examples: _Optional[_Iterable[str]] = ..., records_beyond_retention: _Optional[int] = ..., examples_beyond_retention: _Optional[_Iterable[str]] = ..., may_miss_removed_events: _Optional[bool] = ..., applied: _Optional[bool] = ..., written_from_us: _Optional[int] = ..., written_until_us: _Optional[int] = ..., principal: _Optional[str] = ...) -> None: ...

class RevertChange(_message.Message):
    __slots__ = ("record", "event_time", "values", "deletes")
    RECORD_FIELD_NUMBER: _ClassVar[int]
    EVENT_TIME_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    DELETES_FIELD_NUMBER: _ClassVar[int]
    record: str
    event_time: str
    values: _containers.RepeatedCompositeFieldContainer[ValueChange]
    deletes: bool
    def __init__(self, record: _Optional[str] = ..., event_time: _Optional[str] = ..., values: _Optional[_Iterable[_Union[ValueChange, _Mapping]]] = ..., deletes: _Optional[bool] = ...) -> None: ...

class ValueChange(_message.Message):
    __slots__ = ("feature", "present", "restored")
    FEATURE_FIELD_NUMBER: _ClassVar[int]
    PRESENT_FIELD_NUMBER: _ClassVar[int]
    RESTORED_FIELD_NUMBER: _ClassVar[int]
    feature: str
    present: str
    restored: str
    def __init__(self, feature: _Optional[str] = ..., present: _Optional[str] = ..., restored: _Optional[str] = ...) -> None: ...

class RepairFeatureViewRequest(_message.Message):
    __slots__ = ("name", "rebuild")
    NAME_FIELD_NUMBER: _ClassVar[int]
    REBUILD_FIELD_NUMBER: _ClassVar[int]
    name: str
    rebuild: bool
    def __init__(self, name: _Optional[str] = ..., rebuild: _Optional[bool] = ...) -> None: ...

class RepairFeatureViewResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class VerifyFeatureViewRequest(_message.Message):
    __slots__ = ("name", "entities")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ENTITIES_FIELD_NUMBER: _ClassVar[int]
    name: str
    entities: int
    def __init__(self, name: _Optional[str] = ..., entities: _Optional[int] = ...) -> None: ...

class VerifyFeatureViewResponse(_message.Message):
    __slots__ = ("compared_entities", "different_entities", "differences")
    COMPARED_ENTITIES_FIELD_NUMBER: _ClassVar[int]
    DIFFERENT_ENTITIES_FIELD_NUMBER: _ClassVar[int]
    DIFFERENCES_FIELD_NUMBER: _ClassVar[int]
    compared_entities: int
    different_entities: int
    differences: _containers.RepeatedCompositeFieldContainer[ViewDifference]
    def __init__(self, compared_entities: _Optional[int] = ..., different_entities: _Optional[int] = ..., differences: _Optional[_Iterable[_Union[ViewDifference, _Mapping]]] = ...) -> None: ...

class ViewDifference(_message.Message):
    __slots__ = ("entity", "feature", "cut_off", "served", "expected")
    ENTITY_FIELD_NUMBER: _ClassVar[int]
    FEATURE_FIELD_NUMBER: _ClassVar[int]
    CUT_OFF_FIELD_NUMBER: _ClassVar[int]
    SERVED_FIELD_NUMBER: _ClassVar[int]
    EXPECTED_FIELD_NUMBER: _ClassVar[int]
    entity: str
    feature: str
    cut_off: str
    served: str
    expected: str
    def __init__(self, entity: _Optional[str] = ..., feature: _Optional[str] = ..., cut_off: _Optional[str] = ..., served: _Optional[str] = ..., expected: _Optional[str] = ...) -> None: ...

class BackfillRequest(_message.Message):
    __slots__ = ("name", "from_s", "to_s", "replace")
    NAME_FIELD_NUMBER: _ClassVar[int]
    FROM_S_FIELD_NUMBER: _ClassVar[int]
    TO_S_FIELD_NUMBER: _ClassVar[int]
    REPLACE_FIELD_NUMBER: _ClassVar[int]
    name: str
    from_s: int
    to_s: int
    replace: bool
    def __init__(self, name: _Optional[str] = ..., from_s: _Optional[int] = ..., to_s: _Optional[int] = ..., replace: _Optional[bool] = ...) -> None: ...

class RunsResponse(_message.Message):
    __slots__ = ("runs", "rows")
    RUNS_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    runs: int
    rows: int
    def __init__(self, runs: _Optional[int] = ..., rows: _Optional[int] = ...) -> None: ...

class ListViewRunsRequest(_message.Message):
    __slots__ = ("name", "limit")
    NAME_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    name: str
    limit: int
    def __init__(self, name: _Optional[str] = ..., limit: _Optional[int] = ...) -> None: ...

class ListViewRunsResponse(_message.Message):
    __slots__ = ("version", "state", "next_end_s", "next_due_s", "reason", "runs", "history")
    VERSION_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    NEXT_END_S_FIELD_NUMBER: _ClassVar[int]
    NEXT_DUE_S_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    RUNS_FIELD_NUMBER: _ClassVar[int]
    HISTORY_FIELD_NUMBER: _ClassVar[int]
    version: int
    state: str
    next_end_s: int
    next_due_s: int
    reason: str
    runs: _containers.RepeatedCompositeFieldContainer[ViewRun]
    history: _containers.RepeatedCompositeFieldContainer[RunRange]
    def __init__(self, version: _Optional[int] = ..., state: _Optional[str] = ..., next_end_s: _Optional[int] = ..., next_due_s: _Optional[int] = ..., reason: _Optional[str] = ..., runs: _Optional[_Iterable[_Union[ViewRun, _Mapping]]] = ..., history: _Optional[_Iterable[_Union[RunRange, _Mapping]]] = ...) -> None: ...

class RunRange(_message.Message):
    __slots__ = ("first_end_s", "last_end_s")
    FIRST_END_S_FIELD_NUMBER: _ClassVar[int]
    LAST_END_S_FIELD_NUMBER: _ClassVar[int]
    first_end_s: int
    last_end_s: int
    def __init__(self, first_end_s: _Optional[int] = ..., last_end_s: _Optional[int] = ...) -> None: ...

class ViewRun(_message.Message):
    __slots__ = ("end_s", "counts_from_s", "job", "is_backfill", "started_at_ms", "duration_ms", "rows", "rows_without_key", "removed_keys", "input_versions")
    class InputVersionsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    END_S_FIELD_NUMBER: _ClassVar[int]
    COUNTS_FROM_S_FIELD_NUMBER: _ClassVar[int]
    JOB_FIELD_NUMBER: _ClassVar[int]
    IS_BACKFILL_FIELD_NUMBER: _ClassVar[int]
    STARTED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    DURATION_MS_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    ROWS_WITHOUT_KEY_FIELD_NUMBER: _ClassVar[int]
    REMOVED_KEYS_FIELD_NUMBER: _ClassVar[int]
    INPUT_VERSIONS_FIELD_NUMBER: _ClassVar[int]
    end_s: int
    counts_from_s: int
    job: str
    is_backfill: bool
    started_at_ms: int
    duration_ms: int
    rows: int
    rows_without_key: int
    removed_keys: int
    input_versions: _containers.ScalarMap[str, int]
    def __init__(self, end_s: _Optional[int] = ..., counts_from_s: _Optional[int] = ..., job: _Optional[str] = ..., is_backfill: _Optional[bool] = ..., started_at_ms: _Optional[int] = ..., duration_ms: _Optional[int] = ..., rows: _Optional[int] = ..., rows_without_key: _Optional[int] = ..., removed_keys: _Optional[int] = ..., input_versions: _Optional[_Mapping[str, int]] = ...) -> None: ...

class ListPurgedRecordsRequest(_message.Message):
    __slots__ = ("feature_group", "page_token")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    page_token: str
    def __init__(self, feature_group: _Optional[str] = ..., page_token: _Optional[str] = ...) -> None: ...

class ListPurgedRecordsResponse(_message.Message):
    __slots__ = ("purges", "next_page_token")
    PURGES_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    purges: _containers.RepeatedCompositeFieldContainer[PurgedRecords]
    next_page_token: str
    def __init__(self, purges: _Optional[_Iterable[_Union[PurgedRecords, _Mapping]]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class PurgedRecords(_message.Message):
    __slots__ = ("purged_at_ms", "hashes", "previous_ms", "dropped_until_ms")
    PURGED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    HASHES_FIELD_NUMBER: _ClassVar[int]
    PREVIOUS_MS_FIELD_NUMBER: _ClassVar[int]
    DROPPED_UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    purged_at_ms: int
    hashes: _containers.RepeatedScalarFieldContainer[int]
    previous_ms: int
    dropped_until_ms: int
    def __init__(self, purged_at_ms: _Optional[int] = ..., hashes: _Optional[_Iterable[int]] = ..., previous_ms: _Optional[int] = ..., dropped_until_ms: _Optional[int] = ...) -> None: ...
