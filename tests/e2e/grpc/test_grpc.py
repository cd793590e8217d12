"""The gRPC API except for puts and gets: control plane, updates, listings, search; and how it refuses."""

import base64
import datetime
import json

import grpc
import pandas
import pyarrow
import pytest

from reflected import Reflected

T1, T2 = "2024-01-01T00:00:00Z", "2024-01-02T00:00:00Z"
INVALID, NOT_FOUND = grpc.StatusCode.INVALID_ARGUMENT, grpc.StatusCode.NOT_FOUND


@pytest.fixture
def call(server):
    with grpc.insecure_channel(f"127.0.0.1:{server.port}") as channel:
        reflected = Reflected(channel)
        yield lambda method, **body: reflected.call(f"granary.v1.FeatureStore/{method}", json.dumps(body))


@pytest.fixture
def group(call, name):
    kinds = {"id": "STRING", "at": "STRING", "n": "INTEGRAL", "s": "STRING"}
    call("CreateFeatureGroup", name=name, record_identifier_feature="id", event_time_feature="at", online={}, offline={},
         features=[{"name": feature, "type": f"FEATURE_TYPE_{kind}"} for feature, kind in kinds.items()])
    return name


def features(**values):
    return [{"name": name, "value": {"integral": value} if isinstance(value, int) else {"text": value}}
            for name, value in values.items()]


def record(answer):
    plain = lambda value: next(iter(value.values()))
    return {value["name"]: plain(value["value"]) for value in answer["record"]}


def refusal(call, method, **body):
    with pytest.raises(grpc.RpcError) as caught:
        call(method, **body)
    assert caught.value.details()
    return caught.value.code(), caught.value.details()


def refused(call, method, **body):
    return refusal(call, method, **body)[0]


def test_an_update_changes_what_it_names(call, group):
    update = dict(feature_group=group, record_identifier="1")
    assert refused(call, "UpdateRecord", **update, features=features(n=2)) == NOT_FOUND
    call("PutRecord", feature_group=group, record=features(id="1", at=T2, n=1, s="kept"))
    call("UpdateRecord", **update, features=features(n=2))
    found = call("GetRecord", **update)
    written = record(found)["at"]
    assert record(found) == {"id": "1", "at": written, "n": "2", "s": "kept"} and written > T2
    newer = call("UpdateRecord", **update, features=features(n=3, at=T1))["newerEventTime"]
    assert datetime.datetime.fromisoformat(newer) == datetime.datetime.fromisoformat(written)
    for wrong in ([], features(unknown="x"), features(n="many"), features(id="2"), features(id="1")):
        assert refused(call, "UpdateRecord", **update, features=wrong) == INVALID, wrong
    assert refused(call, "UpdateRecord", **{**update, "feature_group": "nobody"}, features=features(n=2)) == NOT_FOUND
    assert record(call("GetRecord", **update)) == record(found)


def test_listings_give_each_record_once(call, group):
    identifiers = [f"{n:03}" for n in range(45)]
    for identifier in identifiers:
        call("PutRecord", feature_group=group, record=features(id=identifier, at=T1, s="x" * 10))
    call("DeleteRecord", feature_group=group, record_identifier="007", event_time=T2, mode="DELETION_MODE_SOFT")
    pages, token = [], ""
    while True:
        page = call("ListRecords", feature_group=group, limit=10, page_token=token)
        pages.append(page.get("recordIdentifiers", []))
        token = page.get("nextPageToken", "")
        if not token:
            break
    assert all(len(page) <= 10 for page in pages)
    assert sorted(sum(pages, [])) == [identifier for identifier in identifiers if identifier != "007"]
    everything = call("ListRecords", feature_group=group, limit=100, include_soft_deleted=True)
    assert sorted(everything["recordIdentifiers"]) == identifiers
    assert refused(call, "ListRecords", feature_group=group, page_token=base64.b64encode(b"made up").decode()) == INVALID
    assert refused(call, "ListRecords", feature_group=group, limit=1_000_000) == INVALID
    assert refused(call, "ListRecords", feature_group="nobody") == NOT_FOUND


def present(column, entity):
    bits = base64.b64decode(column.get("present", ""))
    return not bits or bool(bits[entity // 8] >> entity % 8 & 1)


def test_features_come_by_column(call, group):
    for user in range(40):
        values = dict(id=f"u{user}", at=T1, n=user, s=f"text {user}")
        if user % 3 == 0:
            del values["s"]
        call("PutRecord", feature_group=group, record=features(**values))
    call("DeleteRecord", feature_group=group, record_identifier="u7", event_time=T2)
    asked = [f"u{user}" for user in range(45)]
    (read,) = call("GetFeatures", keys=[{"name": "user", "record_identifiers": asked}],
                   selections=[{"feature_group": group, "feature_names": ["s", "n"], "keys": "user"}])["selections"]
    there = [user < 40 and user != 7 for user in range(45)]
    assert read["statuses"] == [f"ENTITY_STATUS_{'FOUND' if found else 'NOT_FOUND'}" for found in there]
    assert [column["name"] for column in read["columns"]] == ["s", "n"]
    texts, numbers = read["columns"]
    lengths = texts["texts"]["lengths"]
    ends = [sum(lengths[:place]) for place in range(46)]
    found = [texts["texts"]["data"][begin:end] for begin, end in zip(ends, ends[1:])]
    for user in range(45):
        has_text = there[user] and user % 3 != 0
        assert (present(texts, user), found[user]) == (has_text, f"text {user}" if has_text else "")
        assert present(numbers, user) == there[user]
        assert numbers["integers"]["values"][user] == str(user if there[user] else 0)
        assert (read["eventSeconds"][user] != "0") == there[user]
    for wrong in (dict(feature_names=["x"]), dict(feature_names=["n", "n"]), dict(keys="nobody")):
        selection = {"feature_group": group, "keys": "user", **wrong}
        keys = [{"name": "user", "record_identifiers": asked}]
        assert refused(call, "GetFeatures", keys=keys, selections=[selection]) == INVALID, wrong


def arrow(selection):
    """A selection that came as Arrow, as pyarrow reads it."""
    return pyarrow.ipc.open_stream(base64.b64decode(selection["arrow"])).read_all()


def stream_of(table, rows=None):
    sink = pyarrow.BufferOutputStream()
    with pyarrow.ipc.new_stream(sink, table.schema) as stream:
        stream.write_table(table, max_chunksize=rows)
    return sink.getvalue()


def test_features_come_as_arrow(call, group):
    call("UpdateFeatureGroup", name=group, additions={"features": [
        {"name": "x", "type": "FEATURE_TYPE_FRACTIONAL"},
        {"name": "tags", "type": "FEATURE_TYPE_STRING", "collection": "COLLECTION_TYPE_LIST"}]})
    for user in range(0, 100, 2):
        record = features(id=f"u{user}", at=T1, n=user, s=f"é {user}", x=f"{user / 4}")
        record.append({"name": "tags", "value": {"list": {"texts": ["a"] * (user % 3)}}})
        call("PutRecord", feature_group=group, record=record if user % 10 else record[:2])
    asked = [f"u{user}" for user in range(100)]
    answer = call("GetFeatures", keys=[{"record_identifiers": asked}], format="FEATURES_FORMAT_ARROW",
                  selections=[{"feature_group": group, "feature_names": ["x", "s", "n", "tags"]}])
    table = arrow(answer["selections"][0])
    table.validate(full=True)
    assert table.column_names == ["x", "s", "n", "tags", "granary_status", "granary_event_time"]
    for user, row in enumerate(table.to_pylist()):
        found, full = user % 2 == 0, user % 2 == 0 and user % 10 != 0
        assert row["granary_status"] == ("found" if found else "not_found")
        assert (row["granary_event_time"] is not None) == found
        expected = [user / 4, f"é {user}", user, ["a"] * (user % 3)] if full else [None] * 4
        assert [row[name] for name in ("x", "s", "n", "tags")] == expected
    assert table.to_pandas()["x"].sum() == sum(user / 4 for user in range(0, 100, 2) if user % 10)


def test_a_data_frame_is_put_as_arrow(call, group):
    frame = pandas.DataFrame({
        "id": [f"u{user}" for user in range(1_000)],
        "at": pandas.date_range("2024-01-01", periods=1_000, freq="s"),
        "n": range(1_000),
        "s": [None if user % 3 else f"é {user}" for user in range(1_000)],
    })
    table = pyarrow.Table.from_pandas(frame, preserve_index=False)
    written = dict(feature_group=group, arrow=base64.b64encode(stream_of(table, 300)).decode())
    assert "errors" not in call("PutRecords", **written)
    (read,) = call("GetFeatures", keys=[{"record_identifiers": list(frame["id"])}], format="FEATURES_FORMAT_ARROW",
                   selections=[{"feature_group": group}])["selections"]
    rows = arrow(read).to_pylist()
    assert [(row["n"], row["s"]) for row in rows] == [
        (user, None if user % 3 else f"é {user}") for user in range(1_000)]
    assert [row["granary_event_time"].replace(tzinfo=None) for row in rows] == list(frame["at"])
    assert refused(call, "PutRecords", feature_group=group, arrow=base64.b64encode(b"a,b").decode()) == INVALID


def test_a_data_frame_may_have_columns_of_any_type_that_a_feature_can_hold(call, group):
    call("UpdateFeatureGroup", name=group, additions={"features": [
        {"name": "flag", "type": "FEATURE_TYPE_INTEGRAL"}, {"name": "word", "type": "FEATURE_TYPE_STRING"}]})
    frame = pandas.DataFrame({
        "id": pandas.Categorical(["a", "b", "c"]), "at": pandas.to_datetime([T1] * 3).tz_convert("Asia/Tokyo"),
        "flag": pandas.array([True, False, None], dtype="boolean"), "word": [True, False, True],
        "n": pandas.array([1, 2, 3], dtype="uint8"), "s": [None] * 3})
    put = lambda table: call("PutRecords", feature_group=group, arrow=base64.b64encode(stream_of(table)).decode())
    table = pyarrow.Table.from_pandas(frame, preserve_index=False)
    assert "errors" not in put(table)
    (read,) = call("GetFeatures", keys=[{"record_identifiers": ["a", "b", "c"]}], format="FEATURES_FORMAT_ARROW",
                   selections=[{"feature_group": group, "feature_names": ["at", "flag", "word", "n"]}])["selections"]
    columns = arrow(read).to_pydict()
    assert [columns[name] for name in ("at", "flag", "word", "n")] == [
        [T1.replace("Z", ".000000000Z")] * 3, [1, 0, None], ["true", "false", "true"], [1, 2, 3]]
    with pytest.raises(grpc.RpcError) as caught:
        put(table.set_column(5, "s", pyarrow.array([b"x"] * 3)))
    assert 'column "s"' in caught.value.details() and "Binary" in caught.value.details()


def test_event_times_in_a_wrong_unit_do_not_block_a_record(call, server, group):
    put = lambda at: call("PutRecord", feature_group=group, record=features(id="1", at=at))
    code, why = refusal(call, "PutRecord", feature_group=group, record=features(id="1", at="2113-01-31T08:30:00Z"))
    assert code == INVALID and "2113-01-31T08:30:00Z" in why and "too far in the future" in why
    ahead = f"{datetime.datetime.now(datetime.UTC) + datetime.timedelta(minutes=10):%Y-%m-%dT%H:%M:%SZ}"
    assert put(ahead)["becameOnline"]
    blocked = put(T1)
    assert (blocked.get("becameOnline"), blocked["newerEventTime"]) == (None, ahead)
    shown = server.granary("put", group, "id=1", f"at={T2}")
    assert (shown["became_online"], shown["newer_event_time"]) == (False, ahead)
    server.granary("delete", group, "1", "--event-time", ahead, "--hard")
    assert put(T1)["becameOnline"]


def test_the_error_for_an_unknown_group_lists_the_existing_ones(call, server, group):
    code, why = refusal(call, "GetRecord", feature_group=group[:-1], record_identifier="1")
    assert code == NOT_FOUND and "does not exist" in why and group in why and "SageMaker" not in why
    code, why = refusal(call, "PutRecord", feature_group=group, record=features(id="1", at=T1, ss="x"))
    assert code == INVALID and '"s"' in why


def test_a_feature_service_gives_a_model_what_it_was_trained_with(call, server, group):
    call("PutRecord", feature_group=group, record=features(id="u1", at=T1, n=1, s="old"))
    service = group  # groups and services do not share names
    made = server.granary("feature-service", "create", service, "--with", f"{group}:s,n")
    assert (made["version"], made["selections"]) == (1, [{
        "feature_group": group, "role": None, "keys": "id", "look_back_seconds": None, "feature_names": ["s", "n"],
        "aliases": {}, "defaults": {}}])
    call("UpdateFeatureGroup", name=group, additions={"features": [{"name": "new", "type": "FEATURE_TYPE_STRING"}]})
    assert server.granary("feature-service", "update", service, "--with", group)["versions"] == [1, 2]
    keys = [{"name": "id", "record_identifiers": ["u1", "u2"]}]
    for version, names in ((1, ["s", "n"]), (2, ["at", "n", "s", "new"])):
        answer = call("GetFeatures", keys=keys, feature_service=service, feature_service_version=version)
        assert answer["featureServiceVersion"] == version
        assert [column["name"] for column in answer["selections"][0]["columns"]] == names
    table = arrow(call("GetFeatures", keys=keys, feature_service=service, format="FEATURES_FORMAT_ARROW")["selections"][0])
    assert table.column("n").to_pylist() == [1, None]

    shown = server.granary("get-features", "--service", f"{service}@1", "id=u1", "id=u2")
    assert shown["feature_service"] == {"name": service, "version": 1}
    assert shown["selections"][0]["entities"] == [
        {"record_identifier": "u1", "status": "found", "event_time": T1, "features": {"s": "old", "n": 1}},
        {"record_identifier": "u2", "status": "not_found", "event_time": None, "features": {"s": None, "n": None}}]
    # From any replica, and nothing older.
    again = ("--with", group, "--consistency", f"session:{shown['session']}", "id=u1")
    assert server.granary("get-features", *again)["selections"][0]["entities"][0]["event_time"] == T1
    assert service in [one["name"] for one in server.granary("feature-service", "list")["feature_services"]]
    assert refused(call, "DeleteFeatureGroup", name=group) == grpc.StatusCode.ALREADY_EXISTS
    server.granary("feature-service", "delete", f"{service}@1")
    assert refused(call, "GetFeatures", keys=keys, feature_service=service, feature_service_version=1) == NOT_FOUND
    server.granary("feature-service", "delete", service)
    call("DeleteFeatureGroup", name=group)


def test_a_scan_of_long_records_comes_in_pages_and_goes_on_from_any(call, group):
    # 24 times 300 KB: more than a gRPC message takes.
    for n in range(24):
        call("PutRecord", feature_group=group, record=features(id=f"{n:02}", at=T1, s=f"{n % 10}" * 300_000))
    pages = call("ScanRecords", feature_group=group, feature_names=["id", "s"])
    assert all(sum(len(record(found)["s"]) for found in page.get("records", [])) < 1 << 21 for page in pages)
    assert len(pages) > 5 and "nextPageToken" not in pages[-1]
    scanned = [found for page in pages for found in page.get("records", [])]
    assert sorted(found["recordIdentifier"] for found in scanned) == [f"{n:02}" for n in range(24)]
    assert all(record(found)["s"][0] == found["recordIdentifier"][1] for found in scanned)
    rest = call("ScanRecords", feature_group=group, feature_names=["id"], page_token=pages[1]["nextPageToken"])
    seen = [found["recordIdentifier"] for page in pages[:2] for found in page.get("records", [])]
    left = [found["recordIdentifier"] for page in rest for found in page.get("records", [])]
    assert sorted(seen + left) == [f"{n:02}" for n in range(24)]
    assert refused(call, "ScanRecords", feature_group=group, feature_names=["unknown"]) == INVALID
    assert refused(call, "ScanRecords", feature_group="nobody") == NOT_FOUND


def test_a_group_is_changed_and_found_by_what_is_said_of_it(call, group):
    added = {"features": [{"name": "more", "type": "FEATURE_TYPE_FRACTIONAL"}]}
    changed = call("UpdateFeatureGroup", name=group, additions=added)
    assert [feature["name"] for feature in changed["features"]] == ["id", "at", "n", "s", "more"]
    changed = call("UpdateFeatureGroup", name=group, online={"ttl": {"ttl": {"unit": "TTL_UNIT_DAYS", "value": 3}}})
    assert changed["online"]["ttl"] == {"unit": "TTL_UNIT_DAYS", "value": 3}
    assert refused(call, "UpdateFeatureGroup", name=group, additions=added) == INVALID
    assert refused(call, "UpdateFeatureGroup", name=group) == INVALID
    assert refused(call, "UpdateFeatureGroup", name="nobody", additions=added) == NOT_FOUND

    metadata = dict(feature_group=group, feature="more")
    call("UpdateFeatureMetadata", **metadata, description="said", set_parameters={"source": group})
    assert refused(call, "UpdateFeatureMetadata", feature_group=group, feature="nothing", description="x") == NOT_FOUND
    tagged = call("UpdateTags", feature_group=group, set={"team": group, "tier": "1"})
    assert tagged["tags"] == {"team": group, "tier": "1"}
    tagged = call("UpdateTags", feature_group=group, set={"tier": "2"}, remove=["team"])
    assert tagged["tags"] == {"tier": "2"}
    assert refused(call, "UpdateTags", feature_group=group, set={f"k{n}": "v" for n in range(51)}) == INVALID

    by_name = {"filters": [{"name": "FeatureGroupName", "value": group}]}
    found = call("Search", resource="SEARCH_RESOURCE_FEATURE_GROUP", expression=by_name)
    assert [hit["featureGroup"]["name"] for hit in found["hits"]] == [group] and found["total"] == "1"
    by_parameter = {"filters": [{"name": "AllParameters", "operator": "SEARCH_OPERATOR_CONTAINS", "value": group}]}
    found = call("Search", resource="SEARCH_RESOURCE_FEATURE", expression=by_parameter)
    assert [hit["feature"] for hit in found["hits"]] == [4]

    first = call("Search", resource="SEARCH_RESOURCE_FEATURE", expression=by_name, limit=2, sort_by="FeatureName", ascending=True)
    assert len(first["hits"]) == 2
    again = dict(resource="SEARCH_RESOURCE_FEATURE", expression=by_name, limit=2, page_token=first["nextPageToken"])
    second = call("Search", **again, sort_by="FeatureName", ascending=True)
    assert not {hit["feature"] for hit in first["hits"]} & {hit["feature"] for hit in second["hits"]}
    assert refused(call, "Search", **again, sort_by="FeatureName", ascending=False) == INVALID, "a token of another order"
    for wrong in ({"filters": [{"name": "Nothing", "value": "x"}]}, {"expressions": [{"expressions": [{}] * 20}] * 20}):
        assert refused(call, "Search", resource="SEARCH_RESOURCE_FEATURE_GROUP", expression=wrong) == INVALID


@pytest.mark.parametrize("more", [
    {"throughput": {"mode": "OnDemand", "read_units": 1}}, {"throughput": {"mode": "Provisioned", "read_units": 1}},
    {"throughput": {"mode": "Sometimes"}}, {"tags": {f"k{n}": "v" for n in range(51)}},
    {"offline": {"table_format": "Iceberg"}, "event_time_feature": "f"},
], ids=["on demand with units", "provisioned without", "unknown mode", "too many tags", "iceberg by numbers"])
def test_a_group_that_breaks_a_rule_is_not_made(call, name, more):
    features = [{"name": "id", "type": "FEATURE_TYPE_STRING"}, {"name": "at", "type": "FEATURE_TYPE_STRING"},
                {"name": "f", "type": "FEATURE_TYPE_FRACTIONAL"}]
    wanted = dict(name=name, record_identifier_feature="id", event_time_feature="at", features=features, online={})
    assert refused(call, "CreateFeatureGroup", **{**wanted, **more}) == INVALID
    assert refused(call, "DescribeFeatureGroup", name=name) == NOT_FOUND
