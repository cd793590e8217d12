"""Calls that create and describe feature groups and feature services."""

from __future__ import annotations

import datetime as dt
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from .connection import Call, Connection, Method
from .definitions import FeatureGroupDefinition, check_same, parse_definition, to_ttl
from .errors import AlreadyExists, InvalidRequest, NotFound
from .frames import to_arrow
from .schema import feature_definition, infer_types, without_version
from .selection import ServiceVersion
from .services import FeatureService, parse_feature_service
from .wire import feature_store as wire

_SERVICE = "/granary.v1.FeatureStore/"
_CREATE_GROUP = Method(_SERVICE + "CreateFeatureGroup", wire.FeatureGroup, is_repeatable=False)
_DESCRIBE_GROUP = Method(_SERVICE + "DescribeFeatureGroup", wire.FeatureGroup)
_LIST_GROUPS = Method(_SERVICE + "ListFeatureGroups", wire.ListFeatureGroupsResponse)
_UPDATE_GROUP = Method(_SERVICE + "UpdateFeatureGroup", wire.FeatureGroup)
_CHANGE_FEATURES = Method(_SERVICE + "UpdateFeatureGroup", wire.FeatureGroup, is_repeatable=False)
_DELETE_GROUP = Method(_SERVICE + "DeleteFeatureGroup", wire.DeleteFeatureGroupResponse, is_repeatable=False)
_CREATE_SERVICE = Method(_SERVICE + "CreateFeatureService", wire.FeatureService, is_repeatable=False)
# The same list again creates no version.
_UPDATE_SERVICE = Method(_SERVICE + "UpdateFeatureService", wire.FeatureService)
_DESCRIBE_SERVICE = Method(_SERVICE + "DescribeFeatureService", wire.FeatureService)
_DELETE_SERVICE = Method(_SERVICE + "DeleteFeatureService", wire.DeleteFeatureServiceResponse, is_repeatable=False)
_LIST_SERVICES = Method(_SERVICE + "ListFeatureServices", wire.ListFeatureServicesResponse)
_UPDATE_TAGS = Method(_SERVICE + "UpdateTags", wire.FeatureGroup)
_UPDATE_FEATURE = Method(_SERVICE + "UpdateFeatureMetadata", wire.FeatureGroup)


def _group_call(method: Method, name: str, request: Any) -> Call[FeatureGroupDefinition]:
    return Call(method, request, lambda group: parse_definition(group, name))


def set_expectations(name: str, rules: Sequence[str]) -> Call[FeatureGroupDefinition]:
    """Replaces the expectations of a feature group. It can be repeated."""
    if not all(isinstance(rule, str) for rule in rules):
        raise InvalidRequest("each expectation is a text, and an argument of its own")
    request = wire.UpdateFeatureGroupRequest(name=name, expectations=wire.Expectations(rules=rules))
    return _group_call(_UPDATE_GROUP, name, request)


def add_features(name: str, types: Mapping[str, str]) -> Call[FeatureGroupDefinition]:
    """Adds features at the end of a feature group."""
    additions = wire.FeatureAdditions(features=[feature_definition(feature, kind) for feature, kind in types.items()])
    return _group_call(_CHANGE_FEATURES, name, wire.UpdateFeatureGroupRequest(name=name, additions=additions))


def drop_features(name: str, features: Sequence[str]) -> Call[FeatureGroupDefinition]:
    """Drops features of a feature group."""
    if not all(isinstance(feature, str) for feature in features):
        raise InvalidRequest("give each name as an argument of its own: drop_features('a', 'b')")
    drops = wire.FeatureDrops(names=features)
    return _group_call(_CHANGE_FEATURES, name, wire.UpdateFeatureGroupRequest(name=name, drops=drops))


def choose_types(data: Any, keys: Sequence[str], event_time: str | None, given: Mapping[str, str]) -> dict[str, str]:
    """Returns the type of each feature, from a frame or from types by name."""
    if isinstance(data, Mapping):
        if not all(isinstance(kind, str) for kind in data.values()):
            raise InvalidRequest("a feature group is made from a frame, a list of dicts, or types by name")
        return {**data, **given}
    return infer_types(to_arrow(data, given), keys, event_time, given)


def set_ttl(name: str, ttl: dt.timedelta | None) -> Call[FeatureGroupDefinition]:
    """Sets or removes the default time to live."""
    change = wire.OnlineChange(ttl=wire.TtlChange(ttl=to_ttl(ttl)))
    return _group_call(_UPDATE_GROUP, name, wire.UpdateFeatureGroupRequest(name=name, online=change))


def update_tags(name: str, tags: Mapping[str, str | None]) -> Call[FeatureGroupDefinition]:
    """Sets tags, and removes the tags whose value is None."""
    kept, removed = _split_changes(tags, "tags")
    return _group_call(_UPDATE_TAGS, name, wire.UpdateTagsRequest(feature_group=name, set=kept, remove=removed))


def update_feature(
    name: str, feature: str, description: str | None, parameters: Mapping[str, str | None]
) -> Call[FeatureGroupDefinition]:
    """Changes the description and the parameters of a feature."""
    kept, removed = _split_changes(parameters, "parameters")
    request = wire.UpdateFeatureMetadataRequest(
        feature_group=name, feature=feature, description=description, set_parameters=kept, remove_parameters=removed
    )
    return _group_call(_UPDATE_FEATURE, name, request)


def _split_changes(changes: Mapping[str, str | None], what: str) -> tuple[dict[str, str], list[str]]:
    check_texts(changes, what, may_be_none=True)
    kept = {key: value for key, value in changes.items() if value is not None}
    return kept, [key for key in changes if key not in kept]


def check_texts(given: Mapping[str, Any] | None, what: str, *, may_be_none: bool = False) -> Mapping[str, Any]:
    """Returns tags or parameters if all their keys and values are texts."""
    given, kinds = given or {}, (str, type(None)) if may_be_none else (str,)
    if isinstance(given, Mapping) and all(isinstance(key, str) and isinstance(given[key], kinds) for key in given):
        return given
    raise InvalidRequest(f"{what} are a dict of texts, such as {{'team': 'growth'}}, got {given!r}")


def create_feature_group(
    connection: Connection, request: wire.CreateFeatureGroupRequest, exist_ok: bool
) -> FeatureGroupDefinition:
    """Creates a group, or with `exist_ok` returns an existing group that does not differ."""
    try:
        return connection.run(Call(_CREATE_GROUP, request, parse_definition))
    except AlreadyExists as error:
        if not exist_ok:
            raise AlreadyExists(f"{error}; exist_ok=True returns the group if it has the same definition") from None
        try:
            describe = wire.DescribeFeatureGroupRequest(name=request.name)
            existing = connection.run(Call(_DESCRIBE_GROUP, describe, lambda group: group))
        except NotFound:
            # The name of the existing group differs in case.
            raise error from None
    check_same(existing, request)
    return parse_definition(existing)


def describe_feature_group(name: str) -> Call[FeatureGroupDefinition]:
    return _group_call(_DESCRIBE_GROUP, name, wire.DescribeFeatureGroupRequest(name=name))


def pages(connection: Connection, method: Method, request: Any) -> Iterator[Any]:
    """Returns the response for each page of a list."""
    while True:
        page = connection.run(Call(method, request, lambda response: response))
        yield page
        if not page.next_page_token:
            return
        request.page_token = page.next_page_token


def listed_groups(connection: Connection, contains: str = "") -> list[wire.FeatureGroup]:
    found = pages(connection, _LIST_GROUPS, wire.ListFeatureGroupsRequest(name_contains=contains))
    return [group for page in found for group in page.feature_groups]


def list_feature_services(connection: Connection, contains: str) -> list[str]:
    found = pages(connection, _LIST_SERVICES, wire.ListFeatureServicesRequest(name_contains=contains))
    return [service.name for page in found for service in page.feature_services]


def delete_feature_group(name: str) -> Call[None]:
    return Call(_DELETE_GROUP, wire.DeleteFeatureGroupRequest(name=name), lambda _: None)


def create_feature_service(
    name: str, selections: Sequence[wire.FeatureSelection], description: str
) -> Call[FeatureService]:
    request = wire.CreateFeatureServiceRequest(name=name, selections=selections, description=description)
    return Call(_CREATE_SERVICE, request, parse_feature_service)


def update_feature_service(
    name: str, selections: Sequence[wire.FeatureSelection], description: str | None
) -> Call[FeatureService]:
    """Creates the next version, unless the list is empty or equals the newest list. None keeps the description."""
    request = wire.UpdateFeatureServiceRequest(name=name, selections=selections, description=description)
    return Call(_UPDATE_SERVICE, request, parse_feature_service)


def delete_feature_service(service: ServiceVersion) -> Call[None]:
    request = wire.DeleteFeatureServiceRequest(name=service.name, version=service.version)
    return Call(_DELETE_SERVICE, request, lambda _: None)


def describe_feature_service(service: ServiceVersion) -> Call[wire.FeatureService]:
    request = wire.DescribeFeatureServiceRequest(name=service.name, version=service.version)
    return Call(_DESCRIBE_SERVICE, request, lambda response: response)


def describe_with_groups(
    connection: Connection, service: ServiceVersion
) -> tuple[wire.FeatureService, dict[str, FeatureGroupDefinition]]:
    """Describes a version of a service, and its groups by their names in the selections. Each view is `name@version`.

    The server leaves out the version of a view that is current, and another version can become current at any moment.
    """
    described = connection.run(describe_feature_service(service))
    again = describe_feature_service(ServiceVersion(described.name, described.version))
    names = {selection.feature_group for selection in described.selections}
    found = {name: connection.run(describe_feature_group(name)) for name in names}
    if any(group.view_version for group in found.values()):
        # A name that has no version before and after has meant the same version in between.
        described = connection.run(again)
    groups = {}
    for selection in described.selections:
        name = selection.feature_group
        group = found.get(name) or connection.run(describe_feature_group(name))
        if group.view_version:
            selection.feature_group = f"{without_version(name)}@{group.view_version}"
        groups[selection.feature_group] = group
    return described, groups
