from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class FeatureType(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    FEATURE_TYPE_UNSPECIFIED: _ClassVar[FeatureType]
    FEATURE_TYPE_STRING: _ClassVar[FeatureType]
    FEATURE_TYPE_INTEGRAL: _ClassVar[FeatureType]
    FEATURE_TYPE_FRACTIONAL: _ClassVar[FeatureType]
    FEATURE_TYPE_FLOAT32: _ClassVar[FeatureType]
    FEATURE_TYPE_BOOLEAN: _ClassVar[FeatureType]
    FEATURE_TYPE_TIMESTAMP: _ClassVar[FeatureType]
    FEATURE_TYPE_BYTES: _ClassVar[FeatureType]
    FEATURE_TYPE_JSON: _ClassVar[FeatureType]

class CollectionType(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    COLLECTION_TYPE_UNSPECIFIED: _ClassVar[CollectionType]
    COLLECTION_TYPE_LIST: _ClassVar[CollectionType]
    COLLECTION_TYPE_SET: _ClassVar[CollectionType]
    COLLECTION_TYPE_VECTOR: _ClassVar[CollectionType]

class TtlUnit(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    TTL_UNIT_UNSPECIFIED: _ClassVar[TtlUnit]
    TTL_UNIT_SECONDS: _ClassVar[TtlUnit]
    TTL_UNIT_MINUTES: _ClassVar[TtlUnit]
    TTL_UNIT_HOURS: _ClassVar[TtlUnit]
    TTL_UNIT_DAYS: _ClassVar[TtlUnit]
    TTL_UNIT_WEEKS: _ClassVar[TtlUnit]

class Granularity(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    GRANULARITY_UNSPECIFIED: _ClassVar[Granularity]
    GRANULARITY_HOUR: _ClassVar[Granularity]
    GRANULARITY_DAY: _ClassVar[Granularity]
    GRANULARITY_MONTH: _ClassVar[Granularity]

class FeatureGroupStatus(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    FEATURE_GROUP_STATUS_UNSPECIFIED: _ClassVar[FeatureGroupStatus]
    FEATURE_GROUP_STATUS_CREATED: _ClassVar[FeatureGroupStatus]
    FEATURE_GROUP_STATUS_DELETED: _ClassVar[FeatureGroupStatus]
    FEATURE_GROUP_STATUS_DROPPING: _ClassVar[FeatureGroupStatus]

class SearchResource(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    SEARCH_RESOURCE_UNSPECIFIED: _ClassVar[SearchResource]
    SEARCH_RESOURCE_FEATURE_GROUP: _ClassVar[SearchResource]
    SEARCH_RESOURCE_FEATURE: _ClassVar[SearchResource]

class SearchOperator(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    SEARCH_OPERATOR_UNSPECIFIED: _ClassVar[SearchOperator]
    SEARCH_OPERATOR_EQUALS: _ClassVar[SearchOperator]
    SEARCH_OPERATOR_NOT_EQUALS: _ClassVar[SearchOperator]
    SEARCH_OPERATOR_GREATER_THAN: _ClassVar[SearchOperator]
    SEARCH_OPERATOR_GREATER_THAN_OR_EQUAL_TO: _ClassVar[SearchOperator]
    SEARCH_OPERATOR_LESS_THAN: _ClassVar[SearchOperator]
    SEARCH_OPERATOR_LESS_THAN_OR_EQUAL_TO: _ClassVar[SearchOperator]
    SEARCH_OPERATOR_CONTAINS: _ClassVar[SearchOperator]
    SEARCH_OPERATOR_EXISTS: _ClassVar[SearchOperator]
    SEARCH_OPERATOR_NOT_EXISTS: _ClassVar[SearchOperator]
    SEARCH_OPERATOR_IN: _ClassVar[SearchOperator]

class TargetStore(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    TARGET_STORE_UNSPECIFIED: _ClassVar[TargetStore]
    TARGET_STORE_ONLINE: _ClassVar[TargetStore]
    TARGET_STORE_OFFLINE: _ClassVar[TargetStore]

class DeletionMode(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    DELETION_MODE_UNSPECIFIED: _ClassVar[DeletionMode]
    DELETION_MODE_SOFT: _ClassVar[DeletionMode]
    DELETION_MODE_HARD: _ClassVar[DeletionMode]

class ConsistencyLevel(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    CONSISTENCY_LEVEL_UNSPECIFIED: _ClassVar[ConsistencyLevel]
    CONSISTENCY_LEVEL_LINEARIZABLE: _ClassVar[ConsistencyLevel]
    CONSISTENCY_LEVEL_SESSION: _ClassVar[ConsistencyLevel]
    CONSISTENCY_LEVEL_BOUNDED_STALENESS: _ClassVar[ConsistencyLevel]
    CONSISTENCY_LEVEL_EVENTUAL: _ClassVar[ConsistencyLevel]

class FeaturesFormat(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    FEATURES_FORMAT_UNSPECIFIED: _ClassVar[FeaturesFormat]
    FEATURES_FORMAT_COLUMNS: _ClassVar[FeaturesFormat]
    FEATURES_FORMAT_ARROW: _ClassVar[FeaturesFormat]
    FEATURES_FORMAT_TENSOR_F32: _ClassVar[FeaturesFormat]
    FEATURES_FORMAT_TENSOR_F64: _ClassVar[FeaturesFormat]

class EntityStatus(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ENTITY_STATUS_UNSPECIFIED: _ClassVar[EntityStatus]
    ENTITY_STATUS_FOUND: _ClassVar[EntityStatus]
    ENTITY_STATUS_NOT_FOUND: _ClassVar[EntityStatus]
    ENTITY_STATUS_EXPIRED: _ClassVar[EntityStatus]
    ENTITY_STATUS_FAILED: _ClassVar[EntityStatus]
FEATURE_TYPE_UNSPECIFIED: FeatureType
FEATURE_TYPE_STRING: FeatureType
FEATURE_TYPE_INTEGRAL: FeatureType
FEATURE_TYPE_FRACTIONAL: FeatureType
FEATURE_TYPE_FLOAT32: FeatureType
FEATURE_TYPE_BOOLEAN: FeatureType
FEATURE_TYPE_TIMESTAMP: FeatureType
FEATURE_TYPE_BYTES: FeatureType
FEATURE_TYPE_JSON: FeatureType
COLLECTION_TYPE_UNSPECIFIED: CollectionType
COLLECTION_TYPE_LIST: CollectionType
COLLECTION_TYPE_SET: CollectionType
COLLECTION_TYPE_VECTOR: CollectionType
TTL_UNIT_UNSPECIFIED: TtlUnit
TTL_UNIT_SECONDS: TtlUnit
TTL_UNIT_MINUTES: TtlUnit
TTL_UNIT_HOURS: TtlUnit
TTL_UNIT_DAYS: TtlUnit
TTL_UNIT_WEEKS: TtlUnit
GRANULARITY_UNSPECIFIED: Granularity
GRANULARITY_HOUR: Granularity
GRANULARITY_DAY: Granularity
GRANULARITY_MONTH: Granularity
FEATURE_GROUP_STATUS_UNSPECIFIED: FeatureGroupStatus
FEATURE_GROUP_STATUS_CREATED: FeatureGroupStatus
FEATURE_GROUP_STATUS_DELETED: FeatureGroupStatus
FEATURE_GROUP_STATUS_DROPPING: FeatureGroupStatus
SEARCH_RESOURCE_UNSPECIFIED: SearchResource
SEARCH_RESOURCE_FEATURE_GROUP: SearchResource
SEARCH_RESOURCE_FEATURE: SearchResource
SEARCH_OPERATOR_UNSPECIFIED: SearchOperator
SEARCH_OPERATOR_EQUALS: SearchOperator
SEARCH_OPERATOR_NOT_EQUALS: SearchOperator
SEARCH_OPERATOR_GREATER_THAN: SearchOperator
SEARCH_OPERATOR_GREATER_THAN_OR_EQUAL_TO: SearchOperator
SEARCH_OPERATOR_LESS_THAN: SearchOperator
SEARCH_OPERATOR_LESS_THAN_OR_EQUAL_TO: SearchOperator
SEARCH_OPERATOR_CONTAINS: SearchOperator
SEARCH_OPERATOR_EXISTS: SearchOperator
SEARCH_OPERATOR_NOT_EXISTS: SearchOperator
SEARCH_OPERATOR_IN: SearchOperator
TARGET_STORE_UNSPECIFIED: TargetStore
TARGET_STORE_ONLINE: TargetStore
TARGET_STORE_OFFLINE: TargetStore
DELETION_MODE_UNSPECIFIED: DeletionMode
DELETION_MODE_SOFT: DeletionMode
DELETION_MODE_HARD: DeletionMode
CONSISTENCY_LEVEL_UNSPECIFIED: ConsistencyLevel
CONSISTENCY_LEVEL_LINEARIZABLE: ConsistencyLevel
CONSISTENCY_LEVEL_SESSION: ConsistencyLevel
CONSISTENCY_LEVEL_BOUNDED_STALENESS: ConsistencyLevel
CONSISTENCY_LEVEL_EVENTUAL: ConsistencyLevel
FEATURES_FORMAT_UNSPECIFIED: FeaturesFormat
FEATURES_FORMAT_COLUMNS: FeaturesFormat
FEATURES_FORMAT_ARROW: FeaturesFormat
FEATURES_FORMAT_TENSOR_F32: FeaturesFormat
FEATURES_FORMAT_TENSOR_F64: FeaturesFormat
ENTITY_STATUS_UNSPECIFIED: EntityStatus
ENTITY_STATUS_FOUND: EntityStatus
ENTITY_STATUS_NOT_FOUND: EntityStatus
ENTITY_STATUS_EXPIRED: EntityStatus
ENTITY_STATUS_FAILED: EntityStatus

class Feature(_message.Message):
    __slots__ = ("name", "type", "collection", "vector_dimension", "description", "parameters", "created_at_ms", "updated_at_ms")
    class ParametersEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    NAME_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    COLLECTION_FIELD_NUMBER: _ClassVar[int]
    VECTOR_DIMENSION_FIELD_NUMBER: _ClassVar[int]
    DESCRIPTION_FIELD_NUMBER: _ClassVar[int]
    PARAMETERS_FIELD_NUMBER: _ClassVar[int]
    CREATED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    UPDATED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    name: str
    type: FeatureType
    collection: CollectionType
    vector_dimension: int
    description: str
    parameters: _containers.ScalarMap[str, str]
    created_at_ms: int
    updated_at_ms: int
    def __init__(self, name: _Optional[str] = ..., type: _Optional[_Union[FeatureType, str]] = ..., collection: _Optional[_Union[CollectionType, str]] = ..., vector_dimension: _Optional[int] = ..., description: _Optional[str] = ..., parameters: _Optional[_Mapping[str, str]] = ..., created_at_ms: _Optional[int] = ..., updated_at_ms: _Optional[int] = ...) -> None: ...

class Ttl(_message.Message):
    __slots__ = ("unit", "value")
    UNIT_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    unit: TtlUnit
    value: int
    def __init__(self, unit: _Optional[_Union[TtlUnit, str]] = ..., value: _Optional[int] = ...) -> None: ...

class OnlineConfig(_message.Message):
    __slots__ = ("ttl", "storage_type", "kms_key_id")
    TTL_FIELD_NUMBER: _ClassVar[int]
    STORAGE_TYPE_FIELD_NUMBER: _ClassVar[int]
    KMS_KEY_ID_FIELD_NUMBER: _ClassVar[int]
    ttl: Ttl
    storage_type: str
    kms_key_id: str
    def __init__(self, ttl: _Optional[_Union[Ttl, _Mapping]] = ..., storage_type: _Optional[str] = ..., kms_key_id: _Optional[str] = ...) -> None: ...

class DataCatalog(_message.Message):
    __slots__ = ("catalog", "database", "table")
    CATALOG_FIELD_NUMBER: _ClassVar[int]
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    TABLE_FIELD_NUMBER: _ClassVar[int]
    catalog: str
    database: str
    table: str
    def __init__(self, catalog: _Optional[str] = ..., database: _Optional[str] = ..., table: _Optional[str] = ...) -> None: ...

class OfflineConfig(_message.Message):
    __slots__ = ("s3_uri", "granularity", "kms_key_id", "disable_glue_table_creation", "data_catalog", "table_format", "resolved_uri")
    S3_URI_FIELD_NUMBER: _ClassVar[int]
    GRANULARITY_FIELD_NUMBER: _ClassVar[int]
    KMS_KEY_ID_FIELD_NUMBER: _ClassVar[int]
    DISABLE_GLUE_TABLE_CREATION_FIELD_NUMBER: _ClassVar[int]
    DATA_CATALOG_FIELD_NUMBER: _ClassVar[int]
    TABLE_FORMAT_FIELD_NUMBER: _ClassVar[int]
    RESOLVED_URI_FIELD_NUMBER: _ClassVar[int]
    s3_uri: str
    granularity: Granularity
    kms_key_id: str
    disable_glue_table_creation: bool
    data_catalog: DataCatalog
    table_format: str
    resolved_uri: str
    def __init__(self, s3_uri: _Optional[str] = ..., granularity: _Optional[_Union[Granularity, str]] = ..., kms_key_id: _Optional[str] = ..., disable_glue_table_creation: _Optional[bool] = ..., data_catalog: _Optional[_Union[DataCatalog, _Mapping]] = ..., table_format: _Optional[str] = ..., resolved_uri: _Optional[str] = ...) -> None: ...

class Throughput(_message.Message):
    __slots__ = ("mode", "read_units", "write_units")
    MODE_FIELD_NUMBER: _ClassVar[int]
    READ_UNITS_FIELD_NUMBER: _ClassVar[int]
    WRITE_UNITS_FIELD_NUMBER: _ClassVar[int]
    mode: str
    read_units: int
    write_units: int
    def __init__(self, mode: _Optional[str] = ..., read_units: _Optional[int] = ..., write_units: _Optional[int] = ...) -> None: ...

class FeatureGroup(_message.Message):
    __slots__ = ("id", "name", "features", "record_identifier_feature", "event_time_feature", "online", "offline", "throughput", "role_arn", "description", "tags", "created_at_ms", "updated_at_ms", "schema_version", "status", "expectations", "expectations_set_at_ms", "key_features", "uses_write_time", "dropped_features", "view", "schedule", "view_version", "declared_retention_seconds", "serving_log", "rejected_messages")
    class TagsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    RECORD_IDENTIFIER_FEATURE_FIELD_NUMBER: _ClassVar[int]
    EVENT_TIME_FEATURE_FIELD_NUMBER: _ClassVar[int]
    ONLINE_FIELD_NUMBER: _ClassVar[int]
    OFFLINE_FIELD_NUMBER: _ClassVar[int]
    THROUGHPUT_FIELD_NUMBER: _ClassVar[int]
    ROLE_ARN_FIELD_NUMBER: _ClassVar[int]
    DESCRIPTION_FIELD_NUMBER: _ClassVar[int]
    TAGS_FIELD_NUMBER: _ClassVar[int]
    CREATED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    UPDATED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    SCHEMA_VERSION_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    EXPECTATIONS_FIELD_NUMBER: _ClassVar[int]
    EXPECTATIONS_SET_AT_MS_FIELD_NUMBER: _ClassVar[int]
    KEY_FEATURES_FIELD_NUMBER: _ClassVar[int]
    USES_WRITE_TIME_FIELD_NUMBER: _ClassVar[int]
    DROPPED_FEATURES_FIELD_NUMBER: _ClassVar[int]
    VIEW_FIELD_NUMBER: _ClassVar[int]
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    VIEW_VERSION_FIELD_NUMBER: _ClassVar[int]
    DECLARED_RETENTION_SECONDS_FIELD_NUMBER: _ClassVar[int]
    SERVING_LOG_FIELD_NUMBER: _ClassVar[int]
    REJECTED_MESSAGES_FIELD_NUMBER: _ClassVar[int]
    id: int
    name: str
    features: _containers.RepeatedCompositeFieldContainer[Feature]
    record_identifier_feature: str
    event_time_feature: str
    online: OnlineConfig
    offline: OfflineConfig
    throughput: Throughput
    role_arn: str
    description: str
    tags: _containers.ScalarMap[str, str]
    created_at_ms: int
    updated_at_ms: int
    schema_version: int
    status: FeatureGroupStatus
    expectations: _containers.RepeatedScalarFieldContainer[str]
    expectations_set_at_ms: int
    key_features: _containers.RepeatedScalarFieldContainer[str]
    uses_write_time: bool
    dropped_features: _containers.RepeatedCompositeFieldContainer[DroppedFeature]
    view: WindowView
    schedule: ScheduledView
    view_version: ViewVersion
    declared_retention_seconds: int
    serving_log: ServingLog
    rejected_messages: RejectedMessages
    def __init__(self, id: _Optional[int] = ..., name: _Optional[str] = ..., features: _Optional[_Iterable[_Union[Feature, _Mapping]]] = ..., record_identifier_feature: _Optional[str] = ..., event_time_feature: _Optional[str] = ..., online: _Optional[_Union[OnlineConfig, _Mapping]] = ..., offline: _Optional[_Union[OfflineConfig, _Mapping]] = ..., throughput: _Optional[_Union[Throughput, _Mapping]] = ..., role_arn: _Optional[str] = ..., description: _Optional[str] = ..., tags: _Optional[_Mapping[str, str]] = ..., created_at_ms: _Optional[int] = ..., updated_at_ms: _Optional[int] = ..., schema_version: _Optional[int] = ..., status: _Optional[_Union[FeatureGroupStatus, str]] = ..., expectations: _Optional[_Iterable[str]] = ..., expectations_set_at_ms: _Optional[int] = ..., key_features: _Optional[_Iterable[str]] = ..., uses_write_time: _Optional[bool] = ..., dropped_features: _Optional[_Iterable[_Union[DroppedFeature, _Mapping]]] = ..., view: _Optional[_Union[WindowView, _Mapping]] = ..., schedule: _Optional[_Union[ScheduledView, _Mapping]] = ..., view_version: _Optional[_Union[ViewVersion, _Mapping]] = ..., declared_retention_seconds: _Optional[int] = ..., serving_log: _Optional[_Union[ServingLog, _Mapping]] = ..., rejected_messages: _Optional[_Union[RejectedMessages, _Mapping]] = ...) -> None: ...

class RejectedMessages(_message.Message):
    __slots__ = ("source", "connection", "target")
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    CONNECTION_FIELD_NUMBER: _ClassVar[int]
    TARGET_FIELD_NUMBER: _ClassVar[int]
    source: str
    connection: str
    target: ViewInput
    def __init__(self, source: _Optional[str] = ..., connection: _Optional[str] = ..., target: _Optional[_Union[ViewInput, _Mapping]] = ...) -> None: ...

class ServingLog(_message.Message):
    __slots__ = ("feature_service", "version", "version_created_at_ms", "selections", "request_inputs", "computed_features", "inputs")
    FEATURE_SERVICE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    VERSION_CREATED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    SELECTIONS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_INPUTS_FIELD_NUMBER: _ClassVar[int]
    COMPUTED_FEATURES_FIELD_NUMBER: _ClassVar[int]
    INPUTS_FIELD_NUMBER: _ClassVar[int]
    feature_service: str
    version: int
    version_created_at_ms: int
    selections: _containers.RepeatedCompositeFieldContainer[LoggedSelection]
    request_inputs: _containers.RepeatedScalarFieldContainer[int]
    computed_features: _containers.RepeatedScalarFieldContainer[int]
    inputs: _containers.RepeatedCompositeFieldContainer[ViewInput]
    def __init__(self, feature_service: _Optional[str] = ..., version: _Optional[int] = ..., version_created_at_ms: _Optional[int] = ..., selections: _Optional[_Iterable[_Union[LoggedSelection, _Mapping]]] = ..., request_inputs: _Optional[_Iterable[int]] = ..., computed_features: _Optional[_Iterable[int]] = ..., inputs: _Optional[_Iterable[_Union[ViewInput, _Mapping]]] = ...) -> None: ...

class LoggedSelection(_message.Message):
    __slots__ = ("feature_group_id", "keys", "record", "group_features", "log_features")
    FEATURE_GROUP_ID_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    RECORD_FIELD_NUMBER: _ClassVar[int]
    GROUP_FEATURES_FIELD_NUMBER: _ClassVar[int]
    LOG_FEATURES_FIELD_NUMBER: _ClassVar[int]
    feature_group_id: int
    keys: _containers.RepeatedScalarFieldContainer[int]
    record: int
    group_features: _containers.RepeatedScalarFieldContainer[int]
    log_features: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, feature_group_id: _Optional[int] = ..., keys: _Optional[_Iterable[int]] = ..., record: _Optional[int] = ..., group_features: _Optional[_Iterable[int]] = ..., log_features: _Optional[_Iterable[int]] = ...) -> None: ...

class WindowView(_message.Message):
    __slots__ = ("sql", "source", "source_id", "keys", "arguments", "aggregates")
    SQL_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    SOURCE_ID_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    ARGUMENTS_FIELD_NUMBER: _ClassVar[int]
    AGGREGATES_FIELD_NUMBER: _ClassVar[int]
    sql: str
    source: str
    source_id: int
    keys: _containers.RepeatedCompositeFieldContainer[Expression]
    arguments: _containers.RepeatedCompositeFieldContainer[Expression]
    aggregates: _containers.RepeatedCompositeFieldContainer[WindowAggregate]
    def __init__(self, sql: _Optional[str] = ..., source: _Optional[str] = ..., source_id: _Optional[int] = ..., keys: _Optional[_Iterable[_Union[Expression, _Mapping]]] = ..., arguments: _Optional[_Iterable[_Union[Expression, _Mapping]]] = ..., aggregates: _Optional[_Iterable[_Union[WindowAggregate, _Mapping]]] = ...) -> None: ...

class WindowAggregate(_message.Message):
    __slots__ = ("function", "argument", "window_seconds", "count")
    FUNCTION_FIELD_NUMBER: _ClassVar[int]
    ARGUMENT_FIELD_NUMBER: _ClassVar[int]
    WINDOW_SECONDS_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    function: str
    argument: int
    window_seconds: int
    count: int
    def __init__(self, function: _Optional[str] = ..., argument: _Optional[int] = ..., window_seconds: _Optional[int] = ..., count: _Optional[int] = ...) -> None: ...

class Expression(_message.Message):
    __slots__ = ("sql", "variables", "type_name")
    SQL_FIELD_NUMBER: _ClassVar[int]
    VARIABLES_FIELD_NUMBER: _ClassVar[int]
    TYPE_NAME_FIELD_NUMBER: _ClassVar[int]
    sql: str
    variables: _containers.RepeatedCompositeFieldContainer[ExpressionVariable]
    type_name: str
    def __init__(self, sql: _Optional[str] = ..., variables: _Optional[_Iterable[_Union[ExpressionVariable, _Mapping]]] = ..., type_name: _Optional[str] = ...) -> None: ...

class ExpressionVariable(_message.Message):
    __slots__ = ("table", "name", "ordinal", "type_name")
    TABLE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    ORDINAL_FIELD_NUMBER: _ClassVar[int]
    TYPE_NAME_FIELD_NUMBER: _ClassVar[int]
    table: str
    name: str
    ordinal: int
    type_name: str
    def __init__(self, table: _Optional[str] = ..., name: _Optional[str] = ..., ordinal: _Optional[int] = ..., type_name: _Optional[str] = ...) -> None: ...

class DroppedFeature(_message.Message):
    __slots__ = ("feature", "ordinal", "schema_version", "is_name_free")
    FEATURE_FIELD_NUMBER: _ClassVar[int]
    ORDINAL_FIELD_NUMBER: _ClassVar[int]
    SCHEMA_VERSION_FIELD_NUMBER: _ClassVar[int]
    IS_NAME_FREE_FIELD_NUMBER: _ClassVar[int]
    feature: Feature
    ordinal: int
    schema_version: int
    is_name_free: bool
    def __init__(self, feature: _Optional[_Union[Feature, _Mapping]] = ..., ordinal: _Optional[int] = ..., schema_version: _Optional[int] = ..., is_name_free: _Optional[bool] = ...) -> None: ...

class CreateFeatureGroupRequest(_message.Message):
    __slots__ = ("name", "features", "record_identifier_feature", "event_time_feature", "online", "offline", "throughput", "role_arn", "description", "tags", "key_features", "uses_write_time")
    class TagsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    NAME_FIELD_NUMBER: _ClassVar[int]
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    RECORD_IDENTIFIER_FEATURE_FIELD_NUMBER: _ClassVar[int]
    EVENT_TIME_FEATURE_FIELD_NUMBER: _ClassVar[int]
    ONLINE_FIELD_NUMBER: _ClassVar[int]
    OFFLINE_FIELD_NUMBER: _ClassVar[int]
    THROUGHPUT_FIELD_NUMBER: _ClassVar[int]
    ROLE_ARN_FIELD_NUMBER: _ClassVar[int]
    DESCRIPTION_FIELD_NUMBER: _ClassVar[int]
    TAGS_FIELD_NUMBER: _ClassVar[int]
    KEY_FEATURES_FIELD_NUMBER: _ClassVar[int]
    USES_WRITE_TIME_FIELD_NUMBER: _ClassVar[int]
    name: str
    features: _containers.RepeatedCompositeFieldContainer[Feature]
    record_identifier_feature: str
    event_time_feature: str
    online: OnlineConfig
    offline: OfflineConfig
    throughput: Throughput
    role_arn: str
    description: str
    tags: _containers.ScalarMap[str, str]
    key_features: _containers.RepeatedScalarFieldContainer[str]
    uses_write_time: bool
    def __init__(self, name: _Optional[str] = ..., features: _Optional[_Iterable[_Union[Feature, _Mapping]]] = ..., record_identifier_feature: _Optional[str] = ..., event_time_feature: _Optional[str] = ..., online: _Optional[_Union[OnlineConfig, _Mapping]] = ..., offline: _Optional[_Union[OfflineConfig, _Mapping]] = ..., throughput: _Optional[_Union[Throughput, _Mapping]] = ..., role_arn: _Optional[str] = ..., description: _Optional[str] = ..., tags: _Optional[_Mapping[str, str]] = ..., key_features: _Optional[_Iterable[str]] = ..., uses_write_time: _Optional[bool] = ...) -> None: ...

class DescribeFeatureGroupRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class ListFeatureGroupsRequest(_message.Message):
    __slots__ = ("name_contains", "limit", "page_token")
    NAME_CONTAINS_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    name_contains: str
    limit: int
    page_token: str
    def __init__(self, name_contains: _Optional[str] = ..., limit: _Optional[int] = ..., page_token: _Optional[str] = ...) -> None: ...

class ListFeatureGroupsResponse(_message.Message):
    __slots__ = ("feature_groups", "next_page_token")
    FEATURE_GROUPS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    feature_groups: _containers.RepeatedCompositeFieldContainer[FeatureGroup]
    next_page_token: str
    def __init__(self, feature_groups: _Optional[_Iterable[_Union[FeatureGroup, _Mapping]]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class DeleteFeatureGroupRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class DeleteFeatureGroupResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class UpdateFeatureGroupRequest(_message.Message):
    __slots__ = ("name", "additions", "online", "throughput", "expectations", "drops")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ADDITIONS_FIELD_NUMBER: _ClassVar[int]
    ONLINE_FIELD_NUMBER: _ClassVar[int]
    THROUGHPUT_FIELD_NUMBER: _ClassVar[int]
    EXPECTATIONS_FIELD_NUMBER: _ClassVar[int]
    DROPS_FIELD_NUMBER: _ClassVar[int]
    name: str
    additions: FeatureAdditions
    online: OnlineChange
    throughput: Throughput
    expectations: Expectations
    drops: FeatureDrops
    def __init__(self, name: _Optional[str] = ..., additions: _Optional[_Union[FeatureAdditions, _Mapping]] = ..., online: _Optional[_Union[OnlineChange, _Mapping]] = ..., throughput: _Optional[_Union[Throughput, _Mapping]] = ..., expectations: _Optional[_Union[Expectations, _Mapping]] = ..., drops: _Optional[_Union[FeatureDrops, _Mapping]] = ...) -> None: ...

class Expectations(_message.Message):
    __slots__ = ("rules",)
    RULES_FIELD_NUMBER: _ClassVar[int]
    rules: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, rules: _Optional[_Iterable[str]] = ...) -> None: ...

class FeatureAdditions(_message.Message):
    __slots__ = ("features",)
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    features: _containers.RepeatedCompositeFieldContainer[Feature]
    def __init__(self, features: _Optional[_Iterable[_Union[Feature, _Mapping]]] = ...) -> None: ...

class FeatureDrops(_message.Message):
    __slots__ = ("names",)
    NAMES_FIELD_NUMBER: _ClassVar[int]
    names: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, names: _Optional[_Iterable[str]] = ...) -> None: ...

class OnlineChange(_message.Message):
    __slots__ = ("ttl", "storage_type")
    TTL_FIELD_NUMBER: _ClassVar[int]
    STORAGE_TYPE_FIELD_NUMBER: _ClassVar[int]
    ttl: TtlChange
    storage_type: str
    def __init__(self, ttl: _Optional[_Union[TtlChange, _Mapping]] = ..., storage_type: _Optional[str] = ...) -> None: ...

class TtlChange(_message.Message):
    __slots__ = ("ttl",)
    TTL_FIELD_NUMBER: _ClassVar[int]
    ttl: Ttl
    def __init__(self, ttl: _Optional[_Union[Ttl, _Mapping]] = ...) -> None: ...

class UpdateFeatureMetadataRequest(_message.Message):
    __slots__ = ("feature_group", "feature", "description", "set_parameters", "remove_parameters")
    class SetParametersEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    FEATURE_FIELD_NUMBER: _ClassVar[int]
    DESCRIPTION_FIELD_NUMBER: _ClassVar[int]
    SET_PARAMETERS_FIELD_NUMBER: _ClassVar[int]
    REMOVE_PARAMETERS_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    feature: str
    description: str
    set_parameters: _containers.ScalarMap[str, str]
    remove_parameters: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, feature_group: _Optional[str] = ..., feature: _Optional[str] = ..., description: _Optional[str] = ..., set_parameters: _Optional[_Mapping[str, str]] = ..., remove_parameters: _Optional[_Iterable[str]] = ...) -> None: ...

class UpdateTagsRequest(_message.Message):
    __slots__ = ("feature_group", "set", "remove")
    class SetEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    SET_FIELD_NUMBER: _ClassVar[int]
    REMOVE_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    set: _containers.ScalarMap[str, str]
    remove: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, feature_group: _Optional[str] = ..., set: _Optional[_Mapping[str, str]] = ..., remove: _Optional[_Iterable[str]] = ...) -> None: ...

class SearchFilter(_message.Message):
    __slots__ = ("name", "operator", "value")
    NAME_FIELD_NUMBER: _ClassVar[int]
    OPERATOR_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    name: str
    operator: SearchOperator
    value: str
    def __init__(self, name: _Optional[str] = ..., operator: _Optional[_Union[SearchOperator, str]] = ..., value: _Optional[str] = ...) -> None: ...

class NestedSearchFilter(_message.Message):
    __slots__ = ("list", "filters")
    LIST_FIELD_NUMBER: _ClassVar[int]
    FILTERS_FIELD_NUMBER: _ClassVar[int]
    list: str
    filters: _containers.RepeatedCompositeFieldContainer[SearchFilter]
    def __init__(self, list: _Optional[str] = ..., filters: _Optional[_Iterable[_Union[SearchFilter, _Mapping]]] = ...) -> None: ...

class SearchExpression(_message.Message):
    __slots__ = ("filters", "nested_filters", "expressions", "any")
    FILTERS_FIELD_NUMBER: _ClassVar[int]
    NESTED_FILTERS_FIELD_NUMBER: _ClassVar[int]
    EXPRESSIONS_FIELD_NUMBER: _ClassVar[int]
    ANY_FIELD_NUMBER: _ClassVar[int]
    filters: _containers.RepeatedCompositeFieldContainer[SearchFilter]
    nested_filters: _containers.RepeatedCompositeFieldContainer[NestedSearchFilter]
    expressions: _containers.RepeatedCompositeFieldContainer[SearchExpression]
    any: bool
    def __init__(self, filters: _Optional[_Iterable[_Union[SearchFilter, _Mapping]]] = ..., nested_filters: _Optional[_Iterable[_Union[NestedSearchFilter, _Mapping]]] = ..., expressions: _Optional[_Iterable[_Union[SearchExpression, _Mapping]]] = ..., any: _Optional[bool] = ...) -> None: ...

class SearchRequest(_message.Message):
    __slots__ = ("resource", "expression", "sort_by", "ascending", "limit", "page_token")
    RESOURCE_FIELD_NUMBER: _ClassVar[int]
    EXPRESSION_FIELD_NUMBER: _ClassVar[int]
    SORT_BY_FIELD_NUMBER: _ClassVar[int]
    ASCENDING_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    resource: SearchResource
    expression: SearchExpression
    sort_by: str
    ascending: bool
    limit: int
    page_token: str
    def __init__(self, resource: _Optional[_Union[SearchResource, str]] = ..., expression: _Optional[_Union[SearchExpression, _Mapping]] = ..., sort_by: _Optional[str] = ..., ascending: _Optional[bool] = ..., limit: _Optional[int] = ..., page_token: _Optional[str] = ...) -> None: ...

class SearchHit(_message.Message):
    __slots__ = ("feature_group", "feature")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    FEATURE_FIELD_NUMBER: _ClassVar[int]
    feature_group: FeatureGroup
    feature: int
    def __init__(self, feature_group: _Optional[_Union[FeatureGroup, _Mapping]] = ..., feature: _Optional[int] = ...) -> None: ...

class SearchResponse(_message.Message):
    __slots__ = ("hits", "total", "next_page_token")
    HITS_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    hits: _containers.RepeatedCompositeFieldContainer[SearchHit]
    total: int
    next_page_token: str
    def __init__(self, hits: _Optional[_Iterable[_Union[SearchHit, _Mapping]]] = ..., total: _Optional[int] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class FeatureService(_message.Message):
    __slots__ = ("name", "description", "version", "selections", "created_at_ms", "version_created_at_ms", "versions", "statement", "current_version", "tags", "baseline", "logging")
    class TagsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    NAME_FIELD_NUMBER: _ClassVar[int]
    DESCRIPTION_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    SELECTIONS_FIELD_NUMBER: _ClassVar[int]
    CREATED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    VERSION_CREATED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    VERSIONS_FIELD_NUMBER: _ClassVar[int]
    STATEMENT_FIELD_NUMBER: _ClassVar[int]
    CURRENT_VERSION_FIELD_NUMBER: _ClassVar[int]
    TAGS_FIELD_NUMBER: _ClassVar[int]
    BASELINE_FIELD_NUMBER: _ClassVar[int]
    LOGGING_FIELD_NUMBER: _ClassVar[int]
    name: str
    description: str
    version: int
    selections: _containers.RepeatedCompositeFieldContainer[FeatureSelection]
    created_at_ms: int
    version_created_at_ms: int
    versions: _containers.RepeatedScalarFieldContainer[int]
    statement: ServiceStatement
    current_version: int
    tags: _containers.ScalarMap[str, str]
    baseline: Baseline
    logging: Logging
    def __init__(self, name: _Optional[str] = ..., description: _Optional[str] = ..., version: _Optional[int] = ..., selections: _Optional[_Iterable[_Union[FeatureSelection, _Mapping]]] = ..., created_at_ms: _Optional[int] = ..., version_created_at_ms: _Optional[int] = ..., versions: _Optional[_Iterable[int]] = ..., statement: _Optional[_Union[ServiceStatement, _Mapping]] = ..., current_version: _Optional[int] = ..., tags: _Optional[_Mapping[str, str]] = ..., baseline: _Optional[_Union[Baseline, _Mapping]] = ..., logging: _Optional[_Union[Logging, _Mapping]] = ...) -> None: ...

class Logging(_message.Message):
    __slots__ = ("feature_group", "feature_group_id", "share")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    FEATURE_GROUP_ID_FIELD_NUMBER: _ClassVar[int]
    SHARE_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    feature_group_id: int
    share: float
    def __init__(self, feature_group: _Optional[str] = ..., feature_group_id: _Optional[int] = ..., share: _Optional[float] = ...) -> None: ...

class SetServingLogRequest(_message.Message):
    __slots__ = ("feature_service", "version", "share", "feature_group", "id_input")
    FEATURE_SERVICE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    SHARE_FIELD_NUMBER: _ClassVar[int]
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    ID_INPUT_FIELD_NUMBER: _ClassVar[int]
    feature_service: str
    version: int
    share: float
    feature_group: str
    id_input: str
    def __init__(self, feature_service: _Optional[str] = ..., version: _Optional[int] = ..., share: _Optional[float] = ..., feature_group: _Optional[str] = ..., id_input: _Optional[str] = ...) -> None: ...

class Baseline(_message.Message):
    __slots__ = ("training_set", "training_set_created_at_ms", "ignored_features", "set_by", "set_at_ms")
    TRAINING_SET_FIELD_NUMBER: _ClassVar[int]
    TRAINING_SET_CREATED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    IGNORED_FEATURES_FIELD_NUMBER: _ClassVar[int]
    SET_BY_FIELD_NUMBER: _ClassVar[int]
    SET_AT_MS_FIELD_NUMBER: _ClassVar[int]
    training_set: str
    training_set_created_at_ms: int
    ignored_features: _containers.RepeatedScalarFieldContainer[str]
    set_by: str
    set_at_ms: int
    def __init__(self, training_set: _Optional[str] = ..., training_set_created_at_ms: _Optional[int] = ..., ignored_features: _Optional[_Iterable[str]] = ..., set_by: _Optional[str] = ..., set_at_ms: _Optional[int] = ...) -> None: ...

class ServiceStatement(_message.Message):
    __slots__ = ("sql", "request_inputs", "computed_features", "output_count")
    SQL_FIELD_NUMBER: _ClassVar[int]
    REQUEST_INPUTS_FIELD_NUMBER: _ClassVar[int]
    COMPUTED_FEATURES_FIELD_NUMBER: _ClassVar[int]
    OUTPUT_COUNT_FIELD_NUMBER: _ClassVar[int]
    sql: str
    request_inputs: _containers.RepeatedCompositeFieldContainer[Feature]
    computed_features: _containers.RepeatedCompositeFieldContainer[ComputedFeature]
    output_count: int
    def __init__(self, sql: _Optional[str] = ..., request_inputs: _Optional[_Iterable[_Union[Feature, _Mapping]]] = ..., computed_features: _Optional[_Iterable[_Union[ComputedFeature, _Mapping]]] = ..., output_count: _Optional[int] = ...) -> None: ...

class ComputedFeature(_message.Message):
    __slots__ = ("name", "expression", "position")
    NAME_FIELD_NUMBER: _ClassVar[int]
    EXPRESSION_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    name: str
    expression: Expression
    position: int
    def __init__(self, name: _Optional[str] = ..., expression: _Optional[_Union[Expression, _Mapping]] = ..., position: _Optional[int] = ...) -> None: ...

class DefineRequest(_message.Message):
    __slots__ = ("sql",)
    SQL_FIELD_NUMBER: _ClassVar[int]
    sql: str
    def __init__(self, sql: _Optional[str] = ...) -> None: ...

class DefineResponse(_message.Message):
    __slots__ = ("feature_views", "feature_services", "sources")
    FEATURE_VIEWS_FIELD_NUMBER: _ClassVar[int]
    FEATURE_SERVICES_FIELD_NUMBER: _ClassVar[int]
    SOURCES_FIELD_NUMBER: _ClassVar[int]
    feature_views: _containers.RepeatedCompositeFieldContainer[FeatureGroup]
    feature_services: _containers.RepeatedCompositeFieldContainer[FeatureService]
    sources: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, feature_views: _Optional[_Iterable[_Union[FeatureGroup, _Mapping]]] = ..., feature_services: _Optional[_Iterable[_Union[FeatureService, _Mapping]]] = ..., sources: _Optional[_Iterable[str]] = ...) -> None: ...

class GetFeatureViewStatusRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class FeatureViewStatus(_message.Message):
    __slots__ = ("state", "shards", "ready_shards", "lag_ms", "repair_step", "repair_events", "repair_entities", "repair_error", "repaired_at_ms", "versions")
    STATE_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    READY_SHARDS_FIELD_NUMBER: _ClassVar[int]
    LAG_MS_FIELD_NUMBER: _ClassVar[int]
    REPAIR_STEP_FIELD_NUMBER: _ClassVar[int]
    REPAIR_EVENTS_FIELD_NUMBER: _ClassVar[int]
    REPAIR_ENTITIES_FIELD_NUMBER: _ClassVar[int]
    REPAIR_ERROR_FIELD_NUMBER: _ClassVar[int]
    REPAIRED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    VERSIONS_FIELD_NUMBER: _ClassVar[int]
    state: str
    shards: int
    ready_shards: int
    lag_ms: int
    repair_step: str
    repair_events: int
    repair_entities: int
    repair_error: str
    repaired_at_ms: int
    versions: _containers.RepeatedCompositeFieldContainer[ViewVersion]
    def __init__(self, state: _Optional[str] = ..., shards: _Optional[int] = ..., ready_shards: _Optional[int] = ..., lag_ms: _Optional[int] = ..., repair_step: _Optional[str] = ..., repair_events: _Optional[int] = ..., repair_entities: _Optional[int] = ..., repair_error: _Optional[str] = ..., repaired_at_ms: _Optional[int] = ..., versions: _Optional[_Iterable[_Union[ViewVersion, _Mapping]]] = ...) -> None: ...

class WaitForViewsRequest(_message.Message):
    __slots__ = ("sessions", "timeout_ms")
    SESSIONS_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    sessions: _containers.RepeatedScalarFieldContainer[bytes]
    timeout_ms: int
    def __init__(self, sessions: _Optional[_Iterable[bytes]] = ..., timeout_ms: _Optional[int] = ...) -> None: ...

class WaitForViewsResponse(_message.Message):
    __slots__ = ("views_pending",)
    VIEWS_PENDING_FIELD_NUMBER: _ClassVar[int]
    views_pending: bool
    def __init__(self, views_pending: _Optional[bool] = ...) -> None: ...

class CreateFeatureServiceRequest(_message.Message):
    __slots__ = ("name", "selections", "description")
    NAME_FIELD_NUMBER: _ClassVar[int]
    SELECTIONS_FIELD_NUMBER: _ClassVar[int]
    DESCRIPTION_FIELD_NUMBER: _ClassVar[int]
    name: str
    selections: _containers.RepeatedCompositeFieldContainer[FeatureSelection]
    description: str
    def __init__(self, name: _Optional[str] = ..., selections: _Optional[_Iterable[_Union[FeatureSelection, _Mapping]]] = ..., description: _Optional[str] = ...) -> None: ...

class UpdateFeatureServiceRequest(_message.Message):
    __slots__ = ("name", "selections", "description")
    NAME_FIELD_NUMBER: _ClassVar[int]
    SELECTIONS_FIELD_NUMBER: _ClassVar[int]
    DESCRIPTION_FIELD_NUMBER: _ClassVar[int]
    name: str
    selections: _containers.RepeatedCompositeFieldContainer[FeatureSelection]
    description: str
    def __init__(self, name: _Optional[str] = ..., selections: _Optional[_Iterable[_Union[FeatureSelection, _Mapping]]] = ..., description: _Optional[str] = ...) -> None: ...

class DescribeFeatureServiceRequest(_message.Message):
    __slots__ = ("name", "version")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    name: str
    version: int
    def __init__(self, name: _Optional[str] = ..., version: _Optional[int] = ...) -> None: ...

class ListFeatureServicesRequest(_message.Message):
    __slots__ = ("name_contains", "limit", "page_token")
    NAME_CONTAINS_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    name_contains: str
    limit: int
    page_token: str
    def __init__(self, name_contains: _Optional[str] = ..., limit: _Optional[int] = ..., page_token: _Optional[str] = ...) -> None: ...

class ListFeatureServicesResponse(_message.Message):
    __slots__ = ("feature_services", "next_page_token")
    FEATURE_SERVICES_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    feature_services: _containers.RepeatedCompositeFieldContainer[FeatureService]
    next_page_token: str
    def __init__(self, feature_services: _Optional[_Iterable[_Union[FeatureService, _Mapping]]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class DeleteFeatureServiceRequest(_message.Message):
    __slots__ = ("name", "version")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    name: str
    version: int
    def __init__(self, name: _Optional[str] = ..., version: _Optional[int] = ...) -> None: ...

class DeleteFeatureServiceResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class Value(_message.Message):
    __slots__ = ("text", "integral", "fractional", "list", "boolean", "timestamp_us", "binary", "floats")
    TEXT_FIELD_NUMBER: _ClassVar[int]
    INTEGRAL_FIELD_NUMBER: _ClassVar[int]
    FRACTIONAL_FIELD_NUMBER: _ClassVar[int]
    LIST_FIELD_NUMBER: _ClassVar[int]
    BOOLEAN_FIELD_NUMBER: _ClassVar[int]
    TIMESTAMP_US_FIELD_NUMBER: _ClassVar[int]
    BINARY_FIELD_NUMBER: _ClassVar[int]
    FLOATS_FIELD_NUMBER: _ClassVar[int]
    text: str
    integral: int
    fractional: float
    list: TextList
    boolean: bool
    timestamp_us: int
    binary: bytes
    floats: bytes
    def __init__(self, text: _Optional[str] = ..., integral: _Optional[int] = ..., fractional: _Optional[float] = ..., list: _Optional[_Union[TextList, _Mapping]] = ..., boolean: _Optional[bool] = ..., timestamp_us: _Optional[int] = ..., binary: _Optional[bytes] = ..., floats: _Optional[bytes] = ...) -> None: ...

class TextList(_message.Message):
    __slots__ = ("texts",)
    TEXTS_FIELD_NUMBER: _ClassVar[int]
    texts: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, texts: _Optional[_Iterable[str]] = ...) -> None: ...

class FeatureValue(_message.Message):
    __slots__ = ("name", "value")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    name: str
    value: Value
    def __init__(self, name: _Optional[str] = ..., value: _Optional[_Union[Value, _Mapping]] = ...) -> None: ...

class PutRecordRequest(_message.Message):
    __slots__ = ("feature_group", "record", "target_stores", "ttl", "write_id")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    RECORD_FIELD_NUMBER: _ClassVar[int]
    TARGET_STORES_FIELD_NUMBER: _ClassVar[int]
    TTL_FIELD_NUMBER: _ClassVar[int]
    WRITE_ID_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    record: _containers.RepeatedCompositeFieldContainer[FeatureValue]
    target_stores: _containers.RepeatedScalarFieldContainer[TargetStore]
    ttl: Ttl
    write_id: bytes
    def __init__(self, feature_group: _Optional[str] = ..., record: _Optional[_Iterable[_Union[FeatureValue, _Mapping]]] = ..., target_stores: _Optional[_Iterable[_Union[TargetStore, str]]] = ..., ttl: _Optional[_Union[Ttl, _Mapping]] = ..., write_id: _Optional[bytes] = ...) -> None: ...

class DeleteRecordRequest(_message.Message):
    __slots__ = ("feature_group", "record_identifier", "event_time", "mode", "target_stores", "write_id")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    RECORD_IDENTIFIER_FIELD_NUMBER: _ClassVar[int]
    EVENT_TIME_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    TARGET_STORES_FIELD_NUMBER: _ClassVar[int]
    WRITE_ID_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    record_identifier: str
    event_time: str
    mode: DeletionMode
    target_stores: _containers.RepeatedScalarFieldContainer[TargetStore]
    write_id: bytes
    def __init__(self, feature_group: _Optional[str] = ..., record_identifier: _Optional[str] = ..., event_time: _Optional[str] = ..., mode: _Optional[_Union[DeletionMode, str]] = ..., target_stores: _Optional[_Iterable[_Union[TargetStore, str]]] = ..., write_id: _Optional[bytes] = ...) -> None: ...

class WriteResponse(_message.Message):
    __slots__ = ("session", "shard", "raft_index", "became_online", "newer_event_time")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    SHARD_FIELD_NUMBER: _ClassVar[int]
    RAFT_INDEX_FIELD_NUMBER: _ClassVar[int]
    BECAME_ONLINE_FIELD_NUMBER: _ClassVar[int]
    NEWER_EVENT_TIME_FIELD_NUMBER: _ClassVar[int]
    session: bytes
    shard: int
    raft_index: int
    became_online: bool
    newer_event_time: str
    def __init__(self, session: _Optional[bytes] = ..., shard: _Optional[int] = ..., raft_index: _Optional[int] = ..., became_online: _Optional[bool] = ..., newer_event_time: _Optional[str] = ...) -> None: ...

class Consistency(_message.Message):
    __slots__ = ("level", "sessions", "max_staleness_ms")
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    SESSIONS_FIELD_NUMBER: _ClassVar[int]
    MAX_STALENESS_MS_FIELD_NUMBER: _ClassVar[int]
    level: ConsistencyLevel
    sessions: _containers.RepeatedScalarFieldContainer[bytes]
    max_staleness_ms: int
    def __init__(self, level: _Optional[_Union[ConsistencyLevel, str]] = ..., sessions: _Optional[_Iterable[bytes]] = ..., max_staleness_ms: _Optional[int] = ...) -> None: ...

class GetRecordRequest(_message.Message):
    __slots__ = ("feature_group", "record_identifier", "feature_names", "consistency")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    RECORD_IDENTIFIER_FIELD_NUMBER: _ClassVar[int]
    FEATURE_NAMES_FIELD_NUMBER: _ClassVar[int]
    CONSISTENCY_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    record_identifier: str
    feature_names: _containers.RepeatedScalarFieldContainer[str]
    consistency: Consistency
    def __init__(self, feature_group: _Optional[str] = ..., record_identifier: _Optional[str] = ..., feature_names: _Optional[_Iterable[str]] = ..., consistency: _Optional[_Union[Consistency, _Mapping]] = ...) -> None: ...

class GetRecordResponse(_message.Message):
    __slots__ = ("found", "record", "expires_at")
    FOUND_FIELD_NUMBER: _ClassVar[int]
    RECORD_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_AT_FIELD_NUMBER: _ClassVar[int]
    found: bool
    record: _containers.RepeatedCompositeFieldContainer[FeatureValue]
    expires_at: str
    def __init__(self, found: _Optional[bool] = ..., record: _Optional[_Iterable[_Union[FeatureValue, _Mapping]]] = ..., expires_at: _Optional[str] = ...) -> None: ...

class RecordKeys(_message.Message):
    __slots__ = ("feature_group", "record_identifiers", "feature_names")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    RECORD_IDENTIFIERS_FIELD_NUMBER: _ClassVar[int]
    FEATURE_NAMES_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    record_identifiers: _containers.RepeatedScalarFieldContainer[str]
    feature_names: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, feature_group: _Optional[str] = ..., record_identifiers: _Optional[_Iterable[str]] = ..., feature_names: _Optional[_Iterable[str]] = ...) -> None: ...

class BatchGetRecordRequest(_message.Message):
    __slots__ = ("keys", "consistency")
    KEYS_FIELD_NUMBER: _ClassVar[int]
    CONSISTENCY_FIELD_NUMBER: _ClassVar[int]
    keys: _containers.RepeatedCompositeFieldContainer[RecordKeys]
    consistency: Consistency
    def __init__(self, keys: _Optional[_Iterable[_Union[RecordKeys, _Mapping]]] = ..., consistency: _Optional[_Union[Consistency, _Mapping]] = ...) -> None: ...

class BatchRecord(_message.Message):
    __slots__ = ("feature_group", "record_identifier", "record", "expires_at")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    RECORD_IDENTIFIER_FIELD_NUMBER: _ClassVar[int]
    RECORD_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_AT_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    record_identifier: str
    record: _containers.RepeatedCompositeFieldContainer[FeatureValue]
    expires_at: str
    def __init__(self, feature_group: _Optional[str] = ..., record_identifier: _Optional[str] = ..., record: _Optional[_Iterable[_Union[FeatureValue, _Mapping]]] = ..., expires_at: _Optional[str] = ...) -> None: ...

class BatchError(_message.Message):
    __slots__ = ("feature_group", "record_identifier", "code", "message")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    RECORD_IDENTIFIER_FIELD_NUMBER: _ClassVar[int]
    CODE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    record_identifier: str
    code: str
    message: str
    def __init__(self, feature_group: _Optional[str] = ..., record_identifier: _Optional[str] = ..., code: _Optional[str] = ..., message: _Optional[str] = ...) -> None: ...

class BatchGetRecordResponse(_message.Message):
    __slots__ = ("records", "errors", "unprocessed")
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    ERRORS_FIELD_NUMBER: _ClassVar[int]
    UNPROCESSED_FIELD_NUMBER: _ClassVar[int]
    records: _containers.RepeatedCompositeFieldContainer[BatchRecord]
    errors: _containers.RepeatedCompositeFieldContainer[BatchError]
    unprocessed: _containers.RepeatedCompositeFieldContainer[RecordKeys]
    def __init__(self, records: _Optional[_Iterable[_Union[BatchRecord, _Mapping]]] = ..., errors: _Optional[_Iterable[_Union[BatchError, _Mapping]]] = ..., unprocessed: _Optional[_Iterable[_Union[RecordKeys, _Mapping]]] = ...) -> None: ...

class GetFeaturesRequest(_message.Message):
    __slots__ = ("keys", "selections", "consistency", "feature_service", "feature_service_version", "format", "request_inputs", "at_us")
    KEYS_FIELD_NUMBER: _ClassVar[int]
    SELECTIONS_FIELD_NUMBER: _ClassVar[int]
    CONSISTENCY_FIELD_NUMBER: _ClassVar[int]
    FEATURE_SERVICE_FIELD_NUMBER: _ClassVar[int]
    FEATURE_SERVICE_VERSION_FIELD_NUMBER: _ClassVar[int]
    FORMAT_FIELD_NUMBER: _ClassVar[int]
    REQUEST_INPUTS_FIELD_NUMBER: _ClassVar[int]
    AT_US_FIELD_NUMBER: _ClassVar[int]
    keys: _containers.RepeatedCompositeFieldContainer[EntityKeys]
    selections: _containers.RepeatedCompositeFieldContainer[FeatureSelection]
    consistency: Consistency
    feature_service: str
    feature_service_version: int
    format: FeaturesFormat
    request_inputs: _containers.RepeatedCompositeFieldContainer[FeatureColumn]
    at_us: int
    def __init__(self, keys: _Optional[_Iterable[_Union[EntityKeys, _Mapping]]] = ..., selections: _Optional[_Iterable[_Union[FeatureSelection, _Mapping]]] = ..., consistency: _Optional[_Union[Consistency, _Mapping]] = ..., feature_service: _Optional[str] = ..., feature_service_version: _Optional[int] = ..., format: _Optional[_Union[FeaturesFormat, str]] = ..., request_inputs: _Optional[_Iterable[_Union[FeatureColumn, _Mapping]]] = ..., at_us: _Optional[int] = ...) -> None: ...

class EntityKeys(_message.Message):
    __slots__ = ("name", "record_identifiers")
    NAME_FIELD_NUMBER: _ClassVar[int]
    RECORD_IDENTIFIERS_FIELD_NUMBER: _ClassVar[int]
    name: str
    record_identifiers: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, name: _Optional[str] = ..., record_identifiers: _Optional[_Iterable[str]] = ...) -> None: ...

class FeatureSelection(_message.Message):
    __slots__ = ("feature_group", "feature_names", "keys", "look_back_seconds", "role", "outputs")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    FEATURE_NAMES_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    LOOK_BACK_SECONDS_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    OUTPUTS_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    feature_names: _containers.RepeatedScalarFieldContainer[str]
    keys: str
    look_back_seconds: int
    role: str
    outputs: _containers.RepeatedCompositeFieldContainer[FeatureOutput]
    def __init__(self, feature_group: _Optional[str] = ..., feature_names: _Optional[_Iterable[str]] = ..., keys: _Optional[str] = ..., look_back_seconds: _Optional[int] = ..., role: _Optional[str] = ..., outputs: _Optional[_Iterable[_Union[FeatureOutput, _Mapping]]] = ...) -> None: ...

class FeatureOutput(_message.Message):
    __slots__ = ("position", "alias", "default_value")
    POSITION_FIELD_NUMBER: _ClassVar[int]
    ALIAS_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_VALUE_FIELD_NUMBER: _ClassVar[int]
    position: int
    alias: str
    default_value: Value
    def __init__(self, position: _Optional[int] = ..., alias: _Optional[str] = ..., default_value: _Optional[_Union[Value, _Mapping]] = ...) -> None: ...

class GetFeaturesResponse(_message.Message):
    __slots__ = ("selections", "feature_service_version", "session", "tensor")
    SELECTIONS_FIELD_NUMBER: _ClassVar[int]
    FEATURE_SERVICE_VERSION_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    TENSOR_FIELD_NUMBER: _ClassVar[int]
    selections: _containers.RepeatedCompositeFieldContainer[FeatureColumns]
    feature_service_version: int
    session: bytes
    tensor: Tensor
    def __init__(self, selections: _Optional[_Iterable[_Union[FeatureColumns, _Mapping]]] = ..., feature_service_version: _Optional[int] = ..., session: _Optional[bytes] = ..., tensor: _Optional[_Union[Tensor, _Mapping]] = ...) -> None: ...

class Tensor(_message.Message):
    __slots__ = ("rows", "columns", "values", "present", "names")
    ROWS_FIELD_NUMBER: _ClassVar[int]
    COLUMNS_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    PRESENT_FIELD_NUMBER: _ClassVar[int]
    NAMES_FIELD_NUMBER: _ClassVar[int]
    rows: int
    columns: int
    values: bytes
    present: bytes
    names: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, rows: _Optional[int] = ..., columns: _Optional[int] = ..., values: _Optional[bytes] = ..., present: _Optional[bytes] = ..., names: _Optional[_Iterable[str]] = ...) -> None: ...

class FeatureColumns(_message.Message):
    __slots__ = ("feature_group", "statuses", "event_seconds", "event_nanos", "columns", "failures", "arrow", "keys", "column_indexes")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    STATUSES_FIELD_NUMBER: _ClassVar[int]
    EVENT_SECONDS_FIELD_NUMBER: _ClassVar[int]
    EVENT_NANOS_FIELD_NUMBER: _ClassVar[int]
    COLUMNS_FIELD_NUMBER: _ClassVar[int]
    FAILURES_FIELD_NUMBER: _ClassVar[int]
    ARROW_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    COLUMN_INDEXES_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    statuses: _containers.RepeatedScalarFieldContainer[EntityStatus]
    event_seconds: _containers.RepeatedScalarFieldContainer[int]
    event_nanos: _containers.RepeatedScalarFieldContainer[int]
    columns: _containers.RepeatedCompositeFieldContainer[FeatureColumn]
    failures: _containers.RepeatedCompositeFieldContainer[EntityFailure]
    arrow: bytes
    keys: str
    column_indexes: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, feature_group: _Optional[str] = ..., statuses: _Optional[_Iterable[_Union[EntityStatus, str]]] = ..., event_seconds: _Optional[_Iterable[int]] = ..., event_nanos: _Optional[_Iterable[int]] = ..., columns: _Optional[_Iterable[_Union[FeatureColumn, _Mapping]]] = ..., failures: _Optional[_Iterable[_Union[EntityFailure, _Mapping]]] = ..., arrow: _Optional[bytes] = ..., keys: _Optional[str] = ..., column_indexes: _Optional[_Iterable[int]] = ...) -> None: ...

class FeatureColumn(_message.Message):
    __slots__ = ("name", "present", "doubles", "integers", "texts", "lists", "floats", "booleans", "timestamps_us", "blobs")
    NAME_FIELD_NUMBER: _ClassVar[int]
    PRESENT_FIELD_NUMBER: _ClassVar[int]
    DOUBLES_FIELD_NUMBER: _ClassVar[int]
    INTEGERS_FIELD_NUMBER: _ClassVar[int]
    TEXTS_FIELD_NUMBER: _ClassVar[int]
    LISTS_FIELD_NUMBER: _ClassVar[int]
    FLOATS_FIELD_NUMBER: _ClassVar[int]
    BOOLEANS_FIELD_NUMBER: _ClassVar[int]
    TIMESTAMPS_US_FIELD_NUMBER: _ClassVar[int]
    BLOBS_FIELD_NUMBER: _ClassVar[int]
    name: str
    present: bytes
    doubles: Doubles
    integers: Integers
    texts: Texts
    lists: Lists
    floats: bytes
    booleans: Booleans
    timestamps_us: Integers
    blobs: Blobs
    def __init__(self, name: _Optional[str] = ..., present: _Optional[bytes] = ..., doubles: _Optional[_Union[Doubles, _Mapping]] = ..., integers: _Optional[_Union[Integers, _Mapping]] = ..., texts: _Optional[_Union[Texts, _Mapping]] = ..., lists: _Optional[_Union[Lists, _Mapping]] = ..., floats: _Optional[bytes] = ..., booleans: _Optional[_Union[Booleans, _Mapping]] = ..., timestamps_us: _Optional[_Union[Integers, _Mapping]] = ..., blobs: _Optional[_Union[Blobs, _Mapping]] = ...) -> None: ...

class Booleans(_message.Message):
    __slots__ = ("values",)
    VALUES_FIELD_NUMBER: _ClassVar[int]
    values: _containers.RepeatedScalarFieldContainer[bool]
    def __init__(self, values: _Optional[_Iterable[bool]] = ...) -> None: ...

class Blobs(_message.Message):
    __slots__ = ("data", "lengths")
    DATA_FIELD_NUMBER: _ClassVar[int]
    LENGTHS_FIELD_NUMBER: _ClassVar[int]
    data: bytes
    lengths: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, data: _Optional[bytes] = ..., lengths: _Optional[_Iterable[int]] = ...) -> None: ...

class Doubles(_message.Message):
    __slots__ = ("values",)
    VALUES_FIELD_NUMBER: _ClassVar[int]
    values: _containers.RepeatedScalarFieldContainer[float]
    def __init__(self, values: _Optional[_Iterable[float]] = ...) -> None: ...

class Integers(_message.Message):
    __slots__ = ("values",)
    VALUES_FIELD_NUMBER: _ClassVar[int]
    values: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, values: _Optional[_Iterable[int]] = ...) -> None: ...

class Texts(_message.Message):
    __slots__ = ("data", "lengths")
    DATA_FIELD_NUMBER: _ClassVar[int]
    LENGTHS_FIELD_NUMBER: _ClassVar[int]
    data: str
    lengths: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, data: _Optional[str] = ..., lengths: _Optional[_Iterable[int]] = ...) -> None: ...

class Lists(_message.Message):
    __slots__ = ("counts", "doubles", "integers", "texts", "floats", "booleans", "timestamps_us", "blobs")
    COUNTS_FIELD_NUMBER: _ClassVar[int]
    DOUBLES_FIELD_NUMBER: _ClassVar[int]
    INTEGERS_FIELD_NUMBER: _ClassVar[int]
    TEXTS_FIELD_NUMBER: _ClassVar[int]
    FLOATS_FIELD_NUMBER: _ClassVar[int]
    BOOLEANS_FIELD_NUMBER: _ClassVar[int]
    TIMESTAMPS_US_FIELD_NUMBER: _ClassVar[int]
    BLOBS_FIELD_NUMBER: _ClassVar[int]
    counts: _containers.RepeatedScalarFieldContainer[int]
    doubles: Doubles
    integers: Integers
    texts: Texts
    floats: bytes
    booleans: Booleans
    timestamps_us: Integers
    blobs: Blobs
    def __init__(self, counts: _Optional[_Iterable[int]] = ..., doubles: _Optional[_Union[Doubles, _Mapping]] = ..., integers: _Optional[_Union[Integers, _Mapping]] = ..., texts: _Optional[_Union[Texts, _Mapping]] = ..., floats: _Optional[bytes] = ..., booleans: _Optional[_Union[Booleans, _Mapping]] = ..., timestamps_us: _Optional[_Union[Integers, _Mapping]] = ..., blobs: _Optional[_Union[Blobs, _Mapping]] = ...) -> None: ...

class EntityFailure(_message.Message):
    __slots__ = ("entity", "code", "message")
    ENTITY_FIELD_NUMBER: _ClassVar[int]
    CODE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    entity: int
    code: str
    message: str
    def __init__(self, entity: _Optional[int] = ..., code: _Optional[str] = ..., message: _Optional[str] = ...) -> None: ...

class BatchWriteRecordRequest(_message.Message):
    __slots__ = ("entries",)
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    entries: _containers.RepeatedCompositeFieldContainer[PutRecordRequest]
    def __init__(self, entries: _Optional[_Iterable[_Union[PutRecordRequest, _Mapping]]] = ...) -> None: ...

class PutRecordsRequest(_message.Message):
    __slots__ = ("feature_group", "columns", "arrow", "target_stores", "ttl", "write_id", "merge")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    COLUMNS_FIELD_NUMBER: _ClassVar[int]
    ARROW_FIELD_NUMBER: _ClassVar[int]
    TARGET_STORES_FIELD_NUMBER: _ClassVar[int]
    TTL_FIELD_NUMBER: _ClassVar[int]
    WRITE_ID_FIELD_NUMBER: _ClassVar[int]
    MERGE_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    columns: _containers.RepeatedCompositeFieldContainer[FeatureColumn]
    arrow: bytes
    target_stores: _containers.RepeatedScalarFieldContainer[TargetStore]
    ttl: Ttl
    write_id: bytes
    merge: bool
    def __init__(self, feature_group: _Optional[str] = ..., columns: _Optional[_Iterable[_Union[FeatureColumn, _Mapping]]] = ..., arrow: _Optional[bytes] = ..., target_stores: _Optional[_Iterable[_Union[TargetStore, str]]] = ..., ttl: _Optional[_Union[Ttl, _Mapping]] = ..., write_id: _Optional[bytes] = ..., merge: _Optional[bool] = ...) -> None: ...

class BatchWriteError(_message.Message):
    __slots__ = ("entry", "code", "message")
    ENTRY_FIELD_NUMBER: _ClassVar[int]
    CODE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    entry: int
    code: str
    message: str
    def __init__(self, entry: _Optional[int] = ..., code: _Optional[str] = ..., message: _Optional[str] = ...) -> None: ...

class SupersededWrite(_message.Message):
    __slots__ = ("number", "newer_event_time")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    NEWER_EVENT_TIME_FIELD_NUMBER: _ClassVar[int]
    number: int
    newer_event_time: str
    def __init__(self, number: _Optional[int] = ..., newer_event_time: _Optional[str] = ...) -> None: ...

class BatchWriteRecordResponse(_message.Message):
    __slots__ = ("errors", "session", "superseded")
    ERRORS_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    SUPERSEDED_FIELD_NUMBER: _ClassVar[int]
    errors: _containers.RepeatedCompositeFieldContainer[BatchWriteError]
    session: bytes
    superseded: _containers.RepeatedCompositeFieldContainer[SupersededWrite]
    def __init__(self, errors: _Optional[_Iterable[_Union[BatchWriteError, _Mapping]]] = ..., session: _Optional[bytes] = ..., superseded: _Optional[_Iterable[_Union[SupersededWrite, _Mapping]]] = ...) -> None: ...

class IngestRequest(_message.Message):
    __slots__ = ("items",)
    ITEMS_FIELD_NUMBER: _ClassVar[int]
    items: _containers.RepeatedCompositeFieldContainer[IngestItem]
    def __init__(self, items: _Optional[_Iterable[_Union[IngestItem, _Mapping]]] = ...) -> None: ...

class IngestItem(_message.Message):
    __slots__ = ("number", "put", "delete", "records", "skipped_records")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    PUT_FIELD_NUMBER: _ClassVar[int]
    DELETE_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_RECORDS_FIELD_NUMBER: _ClassVar[int]
    number: int
    put: PutRecordRequest
    delete: DeleteRecordRequest
    records: PutRecordsRequest
    skipped_records: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, number: _Optional[int] = ..., put: _Optional[_Union[PutRecordRequest, _Mapping]] = ..., delete: _Optional[_Union[DeleteRecordRequest, _Mapping]] = ..., records: _Optional[_Union[PutRecordsRequest, _Mapping]] = ..., skipped_records: _Optional[_Iterable[int]] = ...) -> None: ...

class IngestResponse(_message.Message):
    __slots__ = ("written", "refused", "session", "superseded")
    WRITTEN_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    SUPERSEDED_FIELD_NUMBER: _ClassVar[int]
    written: _containers.RepeatedCompositeFieldContainer[NumberRange]
    refused: _containers.RepeatedCompositeFieldContainer[IngestError]
    session: bytes
    superseded: _containers.RepeatedCompositeFieldContainer[SupersededWrite]
    def __init__(self, written: _Optional[_Iterable[_Union[NumberRange, _Mapping]]] = ..., refused: _Optional[_Iterable[_Union[IngestError, _Mapping]]] = ..., session: _Optional[bytes] = ..., superseded: _Optional[_Iterable[_Union[SupersededWrite, _Mapping]]] = ...) -> None: ...

class NumberRange(_message.Message):
    __slots__ = ("first", "last")
    FIRST_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    first: int
    last: int
    def __init__(self, first: _Optional[int] = ..., last: _Optional[int] = ...) -> None: ...

class IngestError(_message.Message):
    __slots__ = ("number", "code", "message")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    CODE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    number: int
    code: str
    message: str
    def __init__(self, number: _Optional[int] = ..., code: _Optional[str] = ..., message: _Optional[str] = ...) -> None: ...

class CallsRequest(_message.Message):
    __slots__ = ("calls",)
    CALLS_FIELD_NUMBER: _ClassVar[int]
    calls: _containers.RepeatedCompositeFieldContainer[Call]
    def __init__(self, calls: _Optional[_Iterable[_Union[Call, _Mapping]]] = ...) -> None: ...

class Call(_message.Message):
    __slots__ = ("id", "method", "request", "timeout_ms")
    class Method(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        METHOD_UNSPECIFIED: _ClassVar[Call.Method]
        GET_RECORD: _ClassVar[Call.Method]
        BATCH_GET_RECORD: _ClassVar[Call.Method]
        GET_FEATURES: _ClassVar[Call.Method]
        PUT_RECORD: _ClassVar[Call.Method]
        UPDATE_RECORD: _ClassVar[Call.Method]
        DELETE_RECORD: _ClassVar[Call.Method]
        BATCH_WRITE_RECORD: _ClassVar[Call.Method]
        PUT_RECORDS: _ClassVar[Call.Method]
    METHOD_UNSPECIFIED: Call.Method
    GET_RECORD: Call.Method
    BATCH_GET_RECORD: Call.Method
    GET_FEATURES: Call.Method
    PUT_RECORD: Call.Method
    UPDATE_RECORD: Call.Method
    DELETE_RECORD: Call.Method
    BATCH_WRITE_RECORD: Call.Method
    PUT_RECORDS: Call.Method
    ID_FIELD_NUMBER: _ClassVar[int]
    METHOD_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    id: int
    method: Call.Method
    request: bytes
    timeout_ms: int
    def __init__(self, id: _Optional[int] = ..., method: _Optional[_Union[Call.Method, str]] = ..., request: _Optional[bytes] = ..., timeout_ms: _Optional[int] = ...) -> None: ...

class CallsResponse(_message.Message):
    __slots__ = ("replies", "is_last")
    REPLIES_FIELD_NUMBER: _ClassVar[int]
    IS_LAST_FIELD_NUMBER: _ClassVar[int]
    replies: _containers.RepeatedCompositeFieldContainer[Reply]
    is_last: bool
    def __init__(self, replies: _Optional[_Iterable[_Union[Reply, _Mapping]]] = ..., is_last: _Optional[bool] = ...) -> None: ...

class Reply(_message.Message):
    __slots__ = ("id", "response", "error_code", "error_message", "retry_after_ms")
    ID_FIELD_NUMBER: _ClassVar[int]
    RESPONSE_FIELD_NUMBER: _ClassVar[int]
    ERROR_CODE_FIELD_NUMBER: _ClassVar[int]
    ERROR_MESSAGE_FIELD_NUMBER: _ClassVar[int]
    RETRY_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    id: int
    response: bytes
    error_code: str
    error_message: str
    retry_after_ms: int
    def __init__(self, id: _Optional[int] = ..., response: _Optional[bytes] = ..., error_code: _Optional[str] = ..., error_message: _Optional[str] = ..., retry_after_ms: _Optional[int] = ...) -> None: ...

class UpdateRecordRequest(_message.Message):
    __slots__ = ("feature_group", "record_identifier", "features", "target_stores", "ttl", "write_id", "null_features")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    RECORD_IDENTIFIER_FIELD_NUMBER: _ClassVar[int]
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    TARGET_STORES_FIELD_NUMBER: _ClassVar[int]
    TTL_FIELD_NUMBER: _ClassVar[int]
    WRITE_ID_FIELD_NUMBER: _ClassVar[int]
    NULL_FEATURES_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    record_identifier: str
    features: _containers.RepeatedCompositeFieldContainer[FeatureValue]
    target_stores: _containers.RepeatedScalarFieldContainer[TargetStore]
    ttl: Ttl
    write_id: bytes
    null_features: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, feature_group: _Optional[str] = ..., record_identifier: _Optional[str] = ..., features: _Optional[_Iterable[_Union[FeatureValue, _Mapping]]] = ..., target_stores: _Optional[_Iterable[_Union[TargetStore, str]]] = ..., ttl: _Optional[_Union[Ttl, _Mapping]] = ..., write_id: _Optional[bytes] = ..., null_features: _Optional[_Iterable[str]] = ...) -> None: ...

class ListRecordsRequest(_message.Message):
    __slots__ = ("feature_group", "limit", "page_token", "include_soft_deleted")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    INCLUDE_SOFT_DELETED_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    limit: int
    page_token: bytes
    include_soft_deleted: bool
    def __init__(self, feature_group: _Optional[str] = ..., limit: _Optional[int] = ..., page_token: _Optional[bytes] = ..., include_soft_deleted: _Optional[bool] = ...) -> None: ...

class ListRecordsResponse(_message.Message):
    __slots__ = ("record_identifiers", "next_page_token")
    RECORD_IDENTIFIERS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    record_identifiers: _containers.RepeatedScalarFieldContainer[str]
    next_page_token: bytes
    def __init__(self, record_identifiers: _Optional[_Iterable[str]] = ..., next_page_token: _Optional[bytes] = ...) -> None: ...

class ScanRecordsRequest(_message.Message):
    __slots__ = ("feature_group", "feature_names", "page_token")
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    FEATURE_NAMES_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    feature_group: str
    feature_names: _containers.RepeatedScalarFieldContainer[str]
    page_token: bytes
    def __init__(self, feature_group: _Optional[str] = ..., feature_names: _Optional[_Iterable[str]] = ..., page_token: _Optional[bytes] = ...) -> None: ...

class ScanRecordsResponse(_message.Message):
    __slots__ = ("records", "next_page_token")
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    records: _containers.RepeatedCompositeFieldContainer[ScannedRecord]
    next_page_token: bytes
    def __init__(self, records: _Optional[_Iterable[_Union[ScannedRecord, _Mapping]]] = ..., next_page_token: _Optional[bytes] = ...) -> None: ...

class ScannedRecord(_message.Message):
    __slots__ = ("record_identifier", "record", "expires_at")
    RECORD_IDENTIFIER_FIELD_NUMBER: _ClassVar[int]
    RECORD_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_AT_FIELD_NUMBER: _ClassVar[int]
    record_identifier: str
    record: _containers.RepeatedCompositeFieldContainer[FeatureValue]
    expires_at: str
    def __init__(self, record_identifier: _Optional[str] = ..., record: _Optional[_Iterable[_Union[FeatureValue, _Mapping]]] = ..., expires_at: _Optional[str] = ...) -> None: ...

class ViewVersion(_message.Message):
    __slots__ = ("number", "is_ready", "is_current")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    IS_READY_FIELD_NUMBER: _ClassVar[int]
    IS_CURRENT_FIELD_NUMBER: _ClassVar[int]
    number: int
    is_ready: bool
    is_current: bool
    def __init__(self, number: _Optional[int] = ..., is_ready: _Optional[bool] = ..., is_current: _Optional[bool] = ...) -> None: ...

class ScheduledView(_message.Message):
    __slots__ = ("sql", "query", "period_seconds", "delay_seconds", "since_s", "inputs", "created_by")
    SQL_FIELD_NUMBER: _ClassVar[int]
    QUERY_FIELD_NUMBER: _ClassVar[int]
    PERIOD_SECONDS_FIELD_NUMBER: _ClassVar[int]
    DELAY_SECONDS_FIELD_NUMBER: _ClassVar[int]
    SINCE_S_FIELD_NUMBER: _ClassVar[int]
    INPUTS_FIELD_NUMBER: _ClassVar[int]
    CREATED_BY_FIELD_NUMBER: _ClassVar[int]
    sql: str
    query: str
    period_seconds: int
    delay_seconds: int
    since_s: int
    inputs: _containers.RepeatedCompositeFieldContainer[ViewInput]
    created_by: str
    def __init__(self, sql: _Optional[str] = ..., query: _Optional[str] = ..., period_seconds: _Optional[int] = ..., delay_seconds: _Optional[int] = ..., since_s: _Optional[int] = ..., inputs: _Optional[_Iterable[_Union[ViewInput, _Mapping]]] = ..., created_by: _Optional[str] = ...) -> None: ...

class ViewInput(_message.Message):
    __slots__ = ("feature_group_id", "feature_group", "features", "is_direct")
    FEATURE_GROUP_ID_FIELD_NUMBER: _ClassVar[int]
    FEATURE_GROUP_FIELD_NUMBER: _ClassVar[int]
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    IS_DIRECT_FIELD_NUMBER: _ClassVar[int]
    feature_group_id: int
    feature_group: str
    features: _containers.RepeatedScalarFieldContainer[int]
    is_direct: bool
    def __init__(self, feature_group_id: _Optional[int] = ..., feature_group: _Optional[str] = ..., features: _Optional[_Iterable[int]] = ..., is_direct: _Optional[bool] = ...) -> None: ...

class DefinitionFile(_message.Message):
    __slots__ = ("path", "sql")
    PATH_FIELD_NUMBER: _ClassVar[int]
    SQL_FIELD_NUMBER: _ClassVar[int]
    path: str
    sql: str
    def __init__(self, path: _Optional[str] = ..., sql: _Optional[str] = ...) -> None: ...

class DefinitionsRequest(_message.Message):
    __slots__ = ("files", "prune", "plan_id")
    FILES_FIELD_NUMBER: _ClassVar[int]
    PRUNE_FIELD_NUMBER: _ClassVar[int]
    PLAN_ID_FIELD_NUMBER: _ClassVar[int]
    files: _containers.RepeatedCompositeFieldContainer[DefinitionFile]
    prune: bool
    plan_id: str
    def __init__(self, files: _Optional[_Iterable[_Union[DefinitionFile, _Mapping]]] = ..., prune: _Optional[bool] = ..., plan_id: _Optional[str] = ...) -> None: ...

class DefinitionPlan(_message.Message):
    __slots__ = ("id", "changes", "differs")
    ID_FIELD_NUMBER: _ClassVar[int]
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    DIFFERS_FIELD_NUMBER: _ClassVar[int]
    id: str
    changes: _containers.RepeatedCompositeFieldContainer[DefinitionChange]
    differs: bool
    def __init__(self, id: _Optional[str] = ..., changes: _Optional[_Iterable[_Union[DefinitionChange, _Mapping]]] = ..., differs: _Optional[bool] = ...) -> None: ...

class DefinitionChange(_message.Message):
    __slots__ = ("action", "kind", "name", "version", "details", "backfill", "affected_services", "place")
    ACTION_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    DETAILS_FIELD_NUMBER: _ClassVar[int]
    BACKFILL_FIELD_NUMBER: _ClassVar[int]
    AFFECTED_SERVICES_FIELD_NUMBER: _ClassVar[int]
    PLACE_FIELD_NUMBER: _ClassVar[int]
    action: str
    kind: str
    name: str
    version: int
    details: _containers.RepeatedScalarFieldContainer[str]
    backfill: str
    affected_services: _containers.RepeatedScalarFieldContainer[str]
    place: str
    def __init__(self, action: _Optional[str] = ..., kind: _Optional[str] = ..., name: _Optional[str] = ..., version: _Optional[int] = ..., details: _Optional[_Iterable[str]] = ..., backfill: _Optional[str] = ..., affected_services: _Optional[_Iterable[str]] = ..., place: _Optional[str] = ...) -> None: ...

class ExportDefinitionsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ExportDefinitionsResponse(_message.Message):
    __slots__ = ("files", "warnings")
    FILES_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    files: _containers.RepeatedCompositeFieldContainer[DefinitionFile]
    warnings: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, files: _Optional[_Iterable[_Union[DefinitionFile, _Mapping]]] = ..., warnings: _Optional[_Iterable[str]] = ...) -> None: ...
