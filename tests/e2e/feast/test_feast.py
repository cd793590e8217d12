"""Feast's serving API compared with Feast's own servers: the same writes, reads and mistakes over HTTP, gRPC and Feast's SDK.

Where an answer differs it does so as `docs/reference/feast.md` says, and the difference stands here.
"""

import datetime
import json
import urllib.error
import urllib.request

import feast.errors
import grpc
import pandas
import pytest
from feast import FeatureStore, RepoConfig
from feast.protos.feast.serving.GrpcServer_pb2_grpc import GrpcFeatureServerStub
from feast.protos.feast.serving.ServingService_pb2 import (
    FeatureList, GetFeastServingInfoRequest, GetOnlineFeaturesRequest)
from feast.protos.feast.serving.ServingService_pb2_grpc import ServingServiceStub
from feast.protos.feast.types.Value_pb2 import RepeatedValue, Value
from google.protobuf.json_format import MessageToDict

from feast_servers import KEYS, PUSH_SOURCES, SERVICES, VIEWS, feast_servers
from reflected import Reflected

def write(view, **columns):
    return "/write-to-online-store", {"feature_view_name": view, "df": columns}


def push(source="ratings_push", to="online", **columns):
    return "/push", {"push_source_name": source, "df": columns, "to": to}


def get(*features, **more):
    entities = {key: more.pop(key) for key in list(more) if key.endswith("_id")}
    return "/get-online-features", {"features": list(features), "entities": entities, **more}


# Not expired yet, and no further ahead than event times may be.
THEN, LATER = "2024-01-31T08:30:00", f"{datetime.datetime.now(datetime.UTC):%Y-%m-%d %H:%M:%S}+00:00"
STATS = [f"driver_stats:{feature}" for feature in VIEWS["driver_stats"][2]]
RECORDS = [
    write("driver_stats", driver_id=[1, 2], conv_rate=[0.1, None], acc_rate=[0.1, 1e300], trips=[7, None], grade=[-3, 4],
          vehicle=["a \"car\"\n", None], active=[True, False], last_seen=[1700000000, 1], scores=[[0.5, 1.0], []],
          stops=[[1, 2], []], tags=[["a", "é"], []], weights=[[0.1], []], flags=[[True, False], []],
          event_timestamp=[THEN, THEN], created=[None, None]),
    write("driver_ratings", driver_id=[1, 2], rating=[4.5, 2], trips=[1, 2], event_timestamp=[LATER, LATER]),
    write("customer_profile", customer_id=["c1", "c2"], age=[40, -50], city=["Rome", ""], event_timestamp=[f"{THEN}Z"] * 2),
    write("pairs", driver_id=[1, 1], customer_id=["c1", "a|\\b"], rides=[4, 5], event_timestamp=[THEN, THEN]),
]
READS = [
    get(*STATS, driver_id=[1, 2, 3, 1]),
    get(*STATS, driver_id=[2], full_feature_names=True),
    get("driver_ratings:rating", driver_id=[1, 2, 3]),
    get("driver_ratings:rating", driver_id=["1"]),
    get("driver_ratings:rating", driver_id=[1.0]),
    get("customer_profile:age", customer_id=["c2", "", "nobody", "é"]),
    get("customer_profile:age", customer_id=[7]),
    get("customer_profile:age", "driver_stats:trips", "customer_profile:city", customer_id=["c1", "c2"], driver_id=[1, 3]),
    get("driver_ratings:trips", "driver_stats:trips", driver_id=[1], full_feature_names=True),
    get("driver_stats@latest:trips", driver_id=[1]),
    get("pairs:rides", customer_id=["c1", "a|\\b", "c2"], driver_id=[1, 1, 1]),
    get("driver_stats:trips", driver_id=[1], customer_id=["c1"]),
    get("driver_stats:trips", driver_id=[1], nobody_id=["c1"]),
    get("driver_stats:trips", driver_id=[1], include_feature_view_version_metadata=True),
    get(driver_id=[1], customer_id=["c1"], feature_service="activity"),
    get("driver_stats:nothing", driver_id=[1], customer_id=["c1"], feature_service="activity", full_feature_names=True),
]
WRONG = [
    get("driver_ratings:trips", "driver_stats:trips", driver_id=[1]),
    get("driver_stats:trips", "driver_stats:trips", driver_id=[1]),
    get("driver_stats:trips", driver_id=["x"]),
    get("driver_stats:trips", driver_id=[]),
    get("driver_stats:trips"),
    get("driver_stats:trips", customer_id=["c1"]),
    get("driver_stats:trips", "customer_profile:age", driver_id=[1], customer_id=["c1", "c2"]),
    get(driver_id=[1]),
    get("nobody:trips", driver_id=[1]),
    get("driver_stats:nothing", driver_id=[1]),
    get("trips", driver_id=[1]),
    get("driver_stats@v1:trips", driver_id=[1]),
    get(driver_id=[1], feature_service="nobody"),
    ("/get-online-features", {"features": ["driver_stats:trips"]}),
    ("/get-online-features", {"features": "driver_stats:trips", "entities": {"driver_id": [1]}}),
    ("/get-online-features", {"features": ["driver_stats:trips"], "entities": {"driver_id": 1}}),
    ("/get-online-features", []),
    ("/get-online-features", None),
]
# The last one shows what came of the others.
PUSHES = [
    push(driver_id=[5], rating=[1.5], trips=[3], event_timestamp=[LATER]),
    push(driver_id=[6, 7], rating=[2.5, 3.5], trips=[3, 4], more=["x", "y"], event_timestamp=[LATER, LATER]),
    push(driver_id=[8], rating=[1.5], event_timestamp=[LATER]),
    push(driver_id=[8], rating=["x"], trips=[3], event_timestamp=[LATER]),
    push(driver_id=[8], rating=[1.5], trips=[3]),
    push(rating=[1.5], trips=[3], event_timestamp=[LATER]),
    push(driver_id=[8, 9], rating=[1.5], trips=[3], event_timestamp=[LATER]),
    push("nobody", driver_id=[8], rating=[1.5], trips=[3], event_timestamp=[LATER]),
    push(to="nowhere", driver_id=[8], rating=[1.5], trips=[3], event_timestamp=[LATER]),
    ("/push", {"push_source_name": "ratings_push"}),
    write("nobody", driver_id=[8], rating=[1.5], trips=[3], event_timestamp=[LATER]),
    write("driver_ratings", driver_id=[8], rating=[1.5], trips=["x"], event_timestamp=[LATER]),
    get("driver_ratings:rating", "driver_ratings:trips", driver_id=[5, 6, 7, 8, 9]),
]


GRANARY_TYPES = {"Float32": "Fractional", "Float64": "Fractional", "String": "String"}


def definition(name, kind):
    """A feature of a Feast type in Granary, and what is said of it."""
    element = kind.removeprefix("Array(").removesuffix(")")
    defined = {"FeatureName": name, "FeatureType": GRANARY_TYPES.get(element, "Integral")}
    return {**defined, "CollectionType": "List"} if kind != element else defined, element


def make_groups(control):
    for view, (keys, days, features) in VIEWS.items():
        identifier = keys[0] if len(keys) == 1 else "both_keys"
        defined = [definition(name, kind) for name, kind in features.items()]
        online = {"EnableOnlineStore": True, "StorageType": "InMemory"}
        control.create_feature_group(
            FeatureGroupName=view, RecordIdentifierFeatureName=identifier, EventTimeFeatureName="event_time",
            FeatureDefinitions=[definition(identifier, KEYS.get(identifier, "String"))[0],
                                {"FeatureName": "event_time", "FeatureType": "String"}, *(told for told, _ in defined)],
            OnlineStoreConfig={**online, "TtlDuration": {"Unit": "Days", "Value": days}} if days else online,
            Tags=[{"Key": "feast_push_source", "Value": source} for source, fed in PUSH_SOURCES.items() if fed == view])
        said = {told["FeatureName"]: ("feast_type", element) for told, element in defined}
        if len(keys) > 1:
            said[identifier] = ("feast_join_keys", "+".join(keys))
        for feature, (key, value) in said.items():
            control.update_feature_metadata(
                FeatureGroupName=view, FeatureName=feature, ParameterAdditions=[{"Key": key, "Value": value}])


def make_services(channel):
    for name, chosen in SERVICES.items():
        selections = [{"feature_group": view, "feature_names": features} for view, features in chosen.items()]
        Reflected(channel).call("granary.v1.FeatureStore/CreateFeatureService", json.dumps({"name": name, "selections": selections}))


@pytest.fixture(scope="module")
def stores(server, control):
    """Granary's address, and Feast's: its repository, its HTTP server, its gRPC server. All hold `RECORDS`."""
    make_groups(control)
    with feast_servers() as (directory, http, rpc):
        granary = f"127.0.0.1:{server.port}"
        with grpc.insecure_channel(granary) as channel:
            make_services(channel)
        for path, body in RECORDS:
            assert over_http(http, path, body) == over_http(granary, path, body) == (200, None), body
        yield granary, directory, http, rpc


def over_http(address, path, body):
    """Status and body of the answer."""
    request = urllib.request.Request(
        f"http://{address}{path}", json.dumps(body).encode(), {"content-type": "application/json"}, method="POST")
    try:
        with urllib.request.urlopen(request, timeout=60) as answer:
            status, text = answer.status, answer.read()
    except urllib.error.HTTPError as error:
        status, text = error.code, error.read()
    return status, json.loads(text) if text else None


def over_grpc(address, stub, body):
    """The same question by Feast's generated client; the answer in protobuf's JSON, or the code of an error."""
    kinds = {int: "int64_val", str: "string_val", float: "double_val", type(None): "null_val"}
    entities = {name: RepeatedValue(val=[Value(**{kinds[type(value)]: 0 if value is None else value}) for value in values])
                for name, values in body["entities"].items()}
    service = body.get("feature_service")
    request = GetOnlineFeaturesRequest(
        entities=entities, full_feature_names=body.get("full_feature_names", False),
        **({"feature_service": service} if service else {"features": FeatureList(val=body["features"])}))
    with grpc.insecure_channel(address) as channel:
        try:
            return MessageToDict(stub(channel).GetOnlineFeatures(request, timeout=60))
        except grpc.RpcError as error:
            return error.code()


def by_name(names, answer, null):
    """Results by the names of their columns, whose order within a view is random in Feast. A feature that a record lacks is `PRESENT`
    there and `NULL_VALUE` in Granary."""
    assert len(names) == len(answer["results"]) == len(set(names))
    results = {}
    for name, result in zip(names, answer["results"]):
        statuses = ["NULL_VALUE" if status == "PRESENT" and value == null else status
                    for status, value in zip(result["statuses"], result["values"])]
        results[name] = {**result, "statuses": statuses}
    return results


def exception(body):
    """The exception that Feast's clients raise for an error, if it has a name."""
    try:
        return getattr(feast.errors, json.loads(body)["class"])
    except (TypeError, ValueError):
        return None


@pytest.mark.parametrize("requests", [READS, WRONG, PUSHES], ids=["reads", "wrong", "pushes"])
def test_answers_are_feasts(stores, requests):
    granary, _, http, _ = stores
    for path, body in requests:
        (expected, theirs), (status, ours) = over_http(http, path, body), over_http(granary, path, body)
        about = (path, body, theirs, ours)
        if expected == 200 and theirs:
            assert status == 200, about
            names, known = ours["metadata"].pop("feature_names"), theirs["metadata"].pop("feature_names")
            assert by_name(names, ours, None) == by_name(known, theirs, None), about
            # Versions count from 0 in Feast, which leaves that one out, and from 1 in Granary.
            versions = [[view["name"] for view in told["metadata"].get("feature_view_metadata", [])] for told in (ours, theirs)]
            assert versions[0] == versions[1], about
        elif expected == 200:
            assert (status, ours) == (200, theirs), about
        elif isinstance(theirs, dict):
            assert (status, ours["detail"][0].keys() >= {"type", "loc", "msg"}) == (422, True), about
        else:
            # Feast's own fault, says Feast; the caller's, says Granary.
            assert status in {500: (400, 422), 422: (404,)}.get(expected, (expected,)), about
            assert issubclass(exception(ours) or Exception, exception(theirs) or Exception), about


def test_a_null_key_has_no_record_although_feast_refuses_it(stores):
    granary, _, http, _ = stores
    request = get("driver_stats:trips", driver_id=[None, 1])
    (status, ours), (expected, _) = over_http(granary, *request), over_http(http, *request)
    assert (status, expected, ours["results"][-1]["statuses"]) == (200, 500, ["NOT_FOUND", "PRESENT"])


def test_feasts_grpc_client_is_answered_as_by_feast(stores):
    granary, _, _, rpc = stores
    of_type, compared = {"driver_id": int, "customer_id": str}, 0
    for _, body in READS:
        theirs, ours = over_grpc(rpc, GrpcFeatureServerStub, body), over_grpc(granary, ServingServiceStub, body)
        # Feast's gRPC server does not convert keys.
        keys = [(key, value) for key, values in body["entities"].items() for value in values if key in of_type]
        if isinstance(theirs, grpc.StatusCode) or any(type(value) is not of_type[key] for key, value in keys):
            continue
        compared += 1
        names, known = (told["metadata"]["featureNames"]["val"] for told in (ours, theirs))
        assert by_name(names, ours, {}) == by_name(known, theirs, {}), (body, theirs, ours)
    assert compared > 8
    codes = {over_grpc(granary, ServingServiceStub, body) for _, body in WRONG if isinstance(body, dict) and is_typed(body)}
    assert codes == {grpc.StatusCode.INVALID_ARGUMENT, grpc.StatusCode.NOT_FOUND}
    with grpc.insecure_channel(granary) as channel:
        info = ServingServiceStub(channel).GetFeastServingInfo(GetFeastServingInfoRequest(), timeout=30)
    assert info.version.startswith("granary ")


def is_typed(body):
    """Whether generated code takes it."""
    return isinstance(body["features"], list) and all(isinstance(values, list) for values in body.get("entities", {"": 0}).values())


def remote_store(directory, address):
    """The repository with an online store behind `address`: what a team changes to move."""
    return FeatureStore(config=RepoConfig(
        project="compared", provider="local", registry=str(directory / "registry.db"), entity_key_serialization_version=3,
        online_store={"type": "remote", "path": f"http://{address}"}))


def test_feasts_sdk_reads_and_writes_here(stores):
    granary, directory, http, _ = stores
    here, there = (remote_store(directory, address) for address in (granary, http))
    # Not the second driver: the SDK cannot tell the type of an empty list.
    ask = dict(features=STATS, entity_rows=[{"driver_id": driver} for driver in (1, 3)])
    assert here.get_online_features(**ask).to_dict() == there.get_online_features(**ask).to_dict()
    frame = pandas.DataFrame({"driver_id": [77], "rating": [3.25], "trips": [9], "event_timestamp": [pandas.Timestamp(LATER)]})
    here.push("ratings_push", frame)
    ask = dict(features=["driver_ratings:rating", "driver_ratings:trips"], entity_rows=[{"driver_id": 77}])
    assert here.get_online_features(**ask).to_dict() == {"driver_id": [77], "rating": [3.25], "trips": [9]}
    with pytest.raises(feast.errors.FeatureViewNotFoundException):
        here.get_online_features(["nobody:trips"], [{"driver_id": 1}])


def test_expired_features_are_not_returned(stores):
    """Feast's Python server returns them, and only changes their status."""
    granary, _, http, _ = stores
    for address in (granary, http):
        assert over_http(address, *write("driver_ratings", driver_id=[66], rating=[1.5], trips=[3], event_timestamp=[THEN]))[0] == 200
    expired = [over_http(address, *get("driver_ratings:rating", driver_id=[66]))[1]["results"][1] for address in (granary, http)]
    assert [(told["values"], told["statuses"]) for told in expired] == [([None], ["OUTSIDE_MAX_AGE"]), ([1.5], ["OUTSIDE_MAX_AGE"])]


def test_health(stores):
    for address in (stores[0], stores[2]):
        with urllib.request.urlopen(f"http://{address}/health", timeout=30) as answer:
            assert (answer.status, answer.read()) == (200, b"")
