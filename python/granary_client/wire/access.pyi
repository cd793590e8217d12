from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Policy(_message.Message):
    __slots__ = ("name", "text", "updated_by", "updated_at_ms")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    UPDATED_BY_FIELD_NUMBER: _ClassVar[int]
    UPDATED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    name: str
    text: str
    updated_by: str
    updated_at_ms: int
    def __init__(self, name: _Optional[str] = ..., text: _Optional[str] = ..., updated_by: _Optional[str] = ..., updated_at_ms: _Optional[int] = ...) -> None: ...

class WhoAmIRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class WhoAmIResponse(_message.Message):
    __slots__ = ("principal", "roles", "administrator")
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    ADMINISTRATOR_FIELD_NUMBER: _ClassVar[int]
    principal: str
    roles: _containers.RepeatedScalarFieldContainer[str]
    administrator: bool
    def __init__(self, principal: _Optional[str] = ..., roles: _Optional[_Iterable[str]] = ..., administrator: _Optional[bool] = ...) -> None: ...

class AccessKeyDescription(_message.Message):
    __slots__ = ("id", "principal", "roles", "state", "expires_at_ms", "revoked_at_ms", "last_used_at_ms")
    ID_FIELD_NUMBER: _ClassVar[int]
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_AT_MS_FIELD_NUMBER: _ClassVar[int]
    REVOKED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    LAST_USED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    id: str
    principal: str
    roles: _containers.RepeatedScalarFieldContainer[str]
    state: str
    expires_at_ms: int
    revoked_at_ms: int
    last_used_at_ms: int
    def __init__(self, id: _Optional[str] = ..., principal: _Optional[str] = ..., roles: _Optional[_Iterable[str]] = ..., state: _Optional[str] = ..., expires_at_ms: _Optional[int] = ..., revoked_at_ms: _Optional[int] = ..., last_used_at_ms: _Optional[int] = ...) -> None: ...

class ListAccessKeysRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListAccessKeysResponse(_message.Message):
    __slots__ = ("keys",)
    KEYS_FIELD_NUMBER: _ClassVar[int]
    keys: _containers.RepeatedCompositeFieldContainer[AccessKeyDescription]
    def __init__(self, keys: _Optional[_Iterable[_Union[AccessKeyDescription, _Mapping]]] = ...) -> None: ...

class RevokeAccessKeyRequest(_message.Message):
    __slots__ = ("id",)
    ID_FIELD_NUMBER: _ClassVar[int]
    id: str
    def __init__(self, id: _Optional[str] = ...) -> None: ...

class RevokeAccessKeyResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ExpireAccessKeyRequest(_message.Message):
    __slots__ = ("id", "expires_at_ms")
    ID_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_AT_MS_FIELD_NUMBER: _ClassVar[int]
    id: str
    expires_at_ms: int
    def __init__(self, id: _Optional[str] = ..., expires_at_ms: _Optional[int] = ...) -> None: ...

class ExpireAccessKeyResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class PutPolicyRequest(_message.Message):
    __slots__ = ("name", "text", "allow_unknown", "dry_run")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    ALLOW_UNKNOWN_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    name: str
    text: str
    allow_unknown: bool
    dry_run: bool
    def __init__(self, name: _Optional[str] = ..., text: _Optional[str] = ..., allow_unknown: _Optional[bool] = ..., dry_run: _Optional[bool] = ...) -> None: ...

class PutPolicyResponse(_message.Message):
    __slots__ = ("warnings",)
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    warnings: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, warnings: _Optional[_Iterable[str]] = ...) -> None: ...

class DeletePolicyRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class DeletePolicyResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GrantRequest(_message.Message):
    __slots__ = ("grantee", "role", "feature_groups", "allow_unknown")
    GRANTEE_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    FEATURE_GROUPS_FIELD_NUMBER: _ClassVar[int]
    ALLOW_UNKNOWN_FIELD_NUMBER: _ClassVar[int]
    grantee: str
    role: str
    feature_groups: _containers.RepeatedScalarFieldContainer[str]
    allow_unknown: bool
    def __init__(self, grantee: _Optional[str] = ..., role: _Optional[str] = ..., feature_groups: _Optional[_Iterable[str]] = ..., allow_unknown: _Optional[bool] = ...) -> None: ...

class GrantResponse(_message.Message):
    __slots__ = ("policies",)
    POLICIES_FIELD_NUMBER: _ClassVar[int]
    policies: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, policies: _Optional[_Iterable[str]] = ...) -> None: ...

class ListPoliciesRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListPoliciesResponse(_message.Message):
    __slots__ = ("policies", "enforced")
    POLICIES_FIELD_NUMBER: _ClassVar[int]
    ENFORCED_FIELD_NUMBER: _ClassVar[int]
    policies: _containers.RepeatedCompositeFieldContainer[Policy]
    enforced: bool
    def __init__(self, policies: _Optional[_Iterable[_Union[Policy, _Mapping]]] = ..., enforced: _Optional[bool] = ...) -> None: ...

class ExplainRequest(_message.Message):
    __slots__ = ("principal", "roles", "action", "resource", "source_ip")
    PRINCIPAL_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    ACTION_FIELD_NUMBER: _ClassVar[int]
    RESOURCE_FIELD_NUMBER: _ClassVar[int]
    SOURCE_IP_FIELD_NUMBER: _ClassVar[int]
    principal: str
    roles: _containers.RepeatedScalarFieldContainer[str]
    action: str
    resource: str
    source_ip: str
    def __init__(self, principal: _Optional[str] = ..., roles: _Optional[_Iterable[str]] = ..., action: _Optional[str] = ..., resource: _Optional[str] = ..., source_ip: _Optional[str] = ...) -> None: ...

class ExplainResponse(_message.Message):
    __slots__ = ("allowed", "reason", "statement_id", "statement", "roles", "hidden_features", "unwritable_features")
    ALLOWED_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    STATEMENT_ID_FIELD_NUMBER: _ClassVar[int]
    STATEMENT_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    HIDDEN_FEATURES_FIELD_NUMBER: _ClassVar[int]
    UNWRITABLE_FEATURES_FIELD_NUMBER: _ClassVar[int]
    allowed: bool
    reason: str
    statement_id: str
    statement: str
    roles: _containers.RepeatedScalarFieldContainer[str]
    hidden_features: _containers.RepeatedCompositeFieldContainer[HiddenFeature]
    unwritable_features: _containers.RepeatedCompositeFieldContainer[HiddenFeature]
    def __init__(self, allowed: _Optional[bool] = ..., reason: _Optional[str] = ..., statement_id: _Optional[str] = ..., statement: _Optional[str] = ..., roles: _Optional[_Iterable[str]] = ..., hidden_features: _Optional[_Iterable[_Union[HiddenFeature, _Mapping]]] = ..., unwritable_features: _Optional[_Iterable[_Union[HiddenFeature, _Mapping]]] = ...) -> None: ...

class HiddenFeature(_message.Message):
    __slots__ = ("name", "statement_id")
    NAME_FIELD_NUMBER: _ClassVar[int]
    STATEMENT_ID_FIELD_NUMBER: _ClassVar[int]
    name: str
    statement_id: str
    def __init__(self, name: _Optional[str] = ..., statement_id: _Optional[str] = ...) -> None: ...
