from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class QuotaScope(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    QUOTA_SCOPE_PRINCIPAL: _ClassVar[QuotaScope]
    QUOTA_SCOPE_FEATURE_GROUP: _ClassVar[QuotaScope]
QUOTA_SCOPE_PRINCIPAL: QuotaScope
QUOTA_SCOPE_FEATURE_GROUP: QuotaScope

class Quota(_message.Message):
    __slots__ = ("scope", "name", "reads_per_second", "writes_per_second", "bytes_per_second", "running_queries", "running_jobs")
    SCOPE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    READS_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    WRITES_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    BYTES_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    RUNNING_QUERIES_FIELD_NUMBER: _ClassVar[int]
    RUNNING_JOBS_FIELD_NUMBER: _ClassVar[int]
    scope: QuotaScope
    name: str
    reads_per_second: int
    writes_per_second: int
    bytes_per_second: int
    running_queries: int
    running_jobs: int
    def __init__(self, scope: _Optional[_Union[QuotaScope, str]] = ..., name: _Optional[str] = ..., reads_per_second: _Optional[int] = ..., writes_per_second: _Optional[int] = ..., bytes_per_second: _Optional[int] = ..., running_queries: _Optional[int] = ..., running_jobs: _Optional[int] = ...) -> None: ...

class SetQuotaResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class DeleteQuotaRequest(_message.Message):
    __slots__ = ("scope", "name")
    SCOPE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    scope: QuotaScope
    name: str
    def __init__(self, scope: _Optional[_Union[QuotaScope, str]] = ..., name: _Optional[str] = ...) -> None: ...

class DeleteQuotaResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListQuotasRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListQuotasResponse(_message.Message):
    __slots__ = ("quotas",)
    QUOTAS_FIELD_NUMBER: _ClassVar[int]
    quotas: _containers.RepeatedCompositeFieldContainer[Quota]
    def __init__(self, quotas: _Optional[_Iterable[_Union[Quota, _Mapping]]] = ...) -> None: ...

class GetUsageRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetUsageResponse(_message.Message):
    __slots__ = ("usage",)
    USAGE_FIELD_NUMBER: _ClassVar[int]
    usage: _containers.RepeatedCompositeFieldContainer[Usage]
    def __init__(self, usage: _Optional[_Iterable[_Union[Usage, _Mapping]]] = ...) -> None: ...

class Usage(_message.Message):
    __slots__ = ("scope", "name", "reads_per_second", "writes_per_second", "bytes_per_second", "running_queries", "running_jobs", "throttled_per_second", "quota")
    SCOPE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    READS_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    WRITES_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    BYTES_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    RUNNING_QUERIES_FIELD_NUMBER: _ClassVar[int]
    RUNNING_JOBS_FIELD_NUMBER: _ClassVar[int]
    THROTTLED_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    QUOTA_FIELD_NUMBER: _ClassVar[int]
    scope: QuotaScope
    name: str
    reads_per_second: float
    writes_per_second: float
    bytes_per_second: float
    running_queries: int
    running_jobs: int
    throttled_per_second: float
    quota: Quota
    def __init__(self, scope: _Optional[_Union[QuotaScope, str]] = ..., name: _Optional[str] = ..., reads_per_second: _Optional[float] = ..., writes_per_second: _Optional[float] = ..., bytes_per_second: _Optional[float] = ..., running_queries: _Optional[int] = ..., running_jobs: _Optional[int] = ..., throttled_per_second: _Optional[float] = ..., quota: _Optional[_Union[Quota, _Mapping]] = ...) -> None: ...
