from . import feature_store as _feature_store_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Source(_message.Message):
    __slots__ = ("name", "id", "rejected_group", "definition", "created_at_ms", "revision", "is_paused", "stop_reason", "run", "replay", "purged_at_ms", "unchecked_until_ms", "untrusted_timestamps", "key_changed_at_ms", "missing_list_ms")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    REJECTED_GROUP_FIELD_NUMBER: _ClassVar[int]
    DEFINITION_FIELD_NUMBER: _ClassVar[int]
    CREATED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    IS_PAUSED_FIELD_NUMBER: _ClassVar[int]
    STOP_REASON_FIELD_NUMBER: _ClassVar[int]
    RUN_FIELD_NUMBER: _ClassVar[int]
    REPLAY_FIELD_NUMBER: _ClassVar[int]
    PURGED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    UNCHECKED_UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    UNTRUSTED_TIMESTAMPS_FIELD_NUMBER: _ClassVar[int]
    KEY_CHANGED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    MISSING_LIST_MS_FIELD_NUMBER: _ClassVar[int]
    name: str
    id: int
    rejected_group: str
    definition: SourceDefinition
    created_at_ms: int
    revision: int
    is_paused: bool
    stop_reason: str
    run: SourceRun
    replay: SourceReplay
    purged_at_ms: int
    unchecked_until_ms: int
    untrusted_timestamps: _containers.RepeatedCompositeFieldContainer[TimestampRange]
    key_changed_at_ms: int
    missing_list_ms: int
    def __init__(self, name: _Optional[str] = ..., id: _Optional[int] = ..., rejected_group: _Optional[str] = ..., definition: _Optional[_Union[SourceDefinition, _Mapping]] = ..., created_at_ms: _Optional[int] = ..., revision: _Optional[int] = ..., is_paused: _Optional[bool] = ..., stop_reason: _Optional[str] = ..., run: _Optional[_Union[SourceRun, _Mapping]] = ..., replay: _Optional[_Union[SourceReplay, _Mapping]] = ..., purged_at_ms: _Optional[int] = ..., unchecked_until_ms: _Optional[int] = ..., untrusted_timestamps: _Optional[_Iterable[_Union[TimestampRange, _Mapping]]] = ..., key_changed_at_ms: _Optional[int] = ..., missing_list_ms: _Optional[int] = ...) -> None: ...

class TimestampRange(_message.Message):
    __slots__ = ("first_ms", "last_ms")
    FIRST_MS_FIELD_NUMBER: _ClassVar[int]
    LAST_MS_FIELD_NUMBER: _ClassVar[int]
    first_ms: int
    last_ms: int
    def __init__(self, first_ms: _Optional[int] = ..., last_ms: _Optional[int] = ...) -> None: ...

class SourceDefinition(_message.Message):
    __slots__ = ("sql", "description", "feature_group", "feature_group_id", "connection", "topic", "format", "start", "time_zone", "max_rejected", "outputs", "has_wildcard", "rejects_unknown_fields", "filter", "key_hash")
    SQL_FIELD_NUMBER: _ClassVar[int]
    DESCRIPTION_FIELD_NUMBER: _ClassVar[int]
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    FEATURE_GROUP_ID_FIELD_NUMBER: _ClassVar[int]
    CONNECTION_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    FORMAT_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    TIME_ZONE_FIELD_NUMBER: _ClassVar[int]
    MAX_REJECTED_FIELD_NUMBER: _ClassVar[int]
    OUTPUTS_FIELD_NUMBER: _ClassVar[int]
    HAS_WILDCARD_FIELD_NUMBER: _ClassVar[int]
    REJECTS_UNKNOWN_FIELDS_FIELD_NUMBER: _ClassVar[int]
    FILTER_FIELD_NUMBER: _ClassVar[int]
    KEY_HASH_FIELD_NUMBER: _ClassVar[int]
    sql: str
    description: str
    feature_group: str
    feature_group_id: int
    connection: str
    topic: str
    format: str
    start: str
    time_zone: str
    max_rejected: int
    outputs: _containers.RepeatedCompositeFieldContainer[SourceOutput]
    has_wildcard: bool
    rejects_unknown_fields: bool
    filter: _feature_store_pb2.Expression
    key_hash: int
    def __init__(self, sql: _Optional[str] = ..., description: _Optional[str] = ..., feature_group: _Optional[str] = ..., feature_group_id: _Optional[int] = ..., connection: _Optional[str] = ..., topic: _Optional[str] = ..., format: _Optional[str] = ..., start: _Optional[str] = ..., time_zone: _Optional[str] = ..., max_rejected: _Optional[int] = ..., outputs: _Optional[_Iterable[_Union[SourceOutput, _Mapping]]] = ..., has_wildcard: _Optional[bool] = ..., rejects_unknown_fields: _Optional[bool] = ..., filter: _Optional[_Union[_feature_store_pb2.Expression, _Mapping]] = ..., key_hash: _Optional[int] = ...) -> None: ...

class SourceOutput(_message.Message):
    __slots__ = ("feature", "field", "expression")
    FEATURE_FIELD_NUMBER: _ClassVar[int]
    FIELD_FIELD_NUMBER: _ClassVar[int]
    EXPRESSION_FIELD_NUMBER: _ClassVar[int]
    feature: str
    field: _feature_store_pb2.ExpressionVariable
    expression: _feature_store_pb2.Expression
    def __init__(self, feature: _Optional[str] = ..., field: _Optional[_Union[_feature_store_pb2.ExpressionVariable, _Mapping]] = ..., expression: _Optional[_Union[_feature_store_pb2.Expression, _Mapping]] = ...) -> None: ...

class SourceRun(_message.Message):
    __slots__ = ("number", "start", "requested_at_ms", "start_offsets", "topic_id", "new_topic_runs")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    REQUESTED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    START_OFFSETS_FIELD_NUMBER: _ClassVar[int]
    TOPIC_ID_FIELD_NUMBER: _ClassVar[int]
    NEW_TOPIC_RUNS_FIELD_NUMBER: _ClassVar[int]
    number: int
    start: str
    requested_at_ms: int
    start_offsets: _containers.RepeatedScalarFieldContainer[int]
    topic_id: str
    new_topic_runs: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, number: _Optional[int] = ..., start: _Optional[str] = ..., requested_at_ms: _Optional[int] = ..., start_offsets: _Optional[_Iterable[int]] = ..., topic_id: _Optional[str] = ..., new_topic_runs: _Optional[_Iterable[int]] = ...) -> None: ...

class SourceReplay(_message.Message):
    __slots__ = ("number", "overwrites", "is_done", "replayed", "still_rejected")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    OVERWRITES_FIELD_NUMBER: _ClassVar[int]
    IS_DONE_FIELD_NUMBER: _ClassVar[int]
    REPLAYED_FIELD_NUMBER: _ClassVar[int]
    STILL_REJECTED_FIELD_NUMBER: _ClassVar[int]
    number: int
    overwrites: bool
    is_done: bool
    replayed: int
    still_rejected: int
    def __init__(self, number: _Optional[int] = ..., overwrites: _Optional[bool] = ..., is_done: _Optional[bool] = ..., replayed: _Optional[int] = ..., still_rejected: _Optional[int] = ...) -> None: ...

class SourceStatus(_message.Message):
    __slots__ = ("source", "state", "problem", "is_settled", "lag_messages", "lag_ms", "complete_age_ms", "partitions", "recently_rejected", "absent_fields")
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    IS_SETTLED_FIELD_NUMBER: _ClassVar[int]
    LAG_MESSAGES_FIELD_NUMBER: _ClassVar[int]
    LAG_MS_FIELD_NUMBER: _ClassVar[int]
    COMPLETE_AGE_MS_FIELD_NUMBER: _ClassVar[int]
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    RECENTLY_REJECTED_FIELD_NUMBER: _ClassVar[int]
    ABSENT_FIELDS_FIELD_NUMBER: _ClassVar[int]
    source: Source
    state: str
    problem: str
    is_settled: bool
    lag_messages: int
    lag_ms: int
    complete_age_ms: int
    partitions: _containers.RepeatedCompositeFieldContainer[SourcePartition]
    recently_rejected: int
    absent_fields: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, source: _Optional[_Union[Source, _Mapping]] = ..., state: _Optional[str] = ..., problem: _Optional[str] = ..., is_settled: _Optional[bool] = ..., lag_messages: _Optional[int] = ..., lag_ms: _Optional[int] = ..., complete_age_ms: _Optional[int] = ..., partitions: _Optional[_Iterable[_Union[SourcePartition, _Mapping]]] = ..., recently_rejected: _Optional[int] = ..., absent_fields: _Optional[_Iterable[str]] = ...) -> None: ...

class SourcePartition(_message.Message):
    __slots__ = ("partition", "consumer", "next_offset", "end_offset", "lag_ms", "complete_age_ms")
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    CONSUMER_FIELD_NUMBER: _ClassVar[int]
    NEXT_OFFSET_FIELD_NUMBER: _ClassVar[int]
    END_OFFSET_FIELD_NUMBER: _ClassVar[int]
    LAG_MS_FIELD_NUMBER: _ClassVar[int]
    COMPLETE_AGE_MS_FIELD_NUMBER: _ClassVar[int]
    partition: int
    consumer: str
    next_offset: int
    end_offset: int
    lag_ms: int
    complete_age_ms: int
    def __init__(self, partition: _Optional[int] = ..., consumer: _Optional[str] = ..., next_offset: _Optional[int] = ..., end_offset: _Optional[int] = ..., lag_ms: _Optional[int] = ..., complete_age_ms: _Optional[int] = ...) -> None: ...

class ListSourcesRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListSourcesResponse(_message.Message):
    __slots__ = ("sources",)
    SOURCES_FIELD_NUMBER: _ClassVar[int]
    sources: _containers.RepeatedCompositeFieldContainer[SourceStatus]
    def __init__(self, sources: _Optional[_Iterable[_Union[SourceStatus, _Mapping]]] = ...) -> None: ...

class SourceRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class ResetSourceRequest(_message.Message):
    __slots__ = ("name", "start")
    NAME_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    name: str
    start: str
    def __init__(self, name: _Optional[str] = ..., start: _Optional[str] = ...) -> None: ...

class ReplaySourceRequest(_message.Message):
    __slots__ = ("name", "overwrites")
    NAME_FIELD_NUMBER: _ClassVar[int]
    OVERWRITES_FIELD_NUMBER: _ClassVar[int]
    name: str
    overwrites: bool
    def __init__(self, name: _Optional[str] = ..., overwrites: _Optional[bool] = ...) -> None: ...

class DeleteSourceResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...
