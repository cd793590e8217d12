"""Each call in the public stream is checked, limited and counted as if it had been made alone."""

import base64
import queue
import signal
import time

import grpc
import pytest
from google.protobuf import json_format, message_factory

from secured import METHODS, TIME, Cluster, create_people, encode, full_name, person
from servers import wait_until

KEY = {"feature_group": "users", "record_identifier": "1"}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("calls"), ["node", "router", "router"]) as cluster:
        admin = cluster.start(cluster.authentication | cluster.tls).router.client(cluster.admin)
        create_people(admin, "users")
        statements = (
            f'permit (principal in Role::"{role}", action in Action::"Read", resource);'
            for role in ("readers", "sso:readers")
        )
        admin.call("PutPolicy", name="readers", text="\n".join(statements))
        for router in cluster.routers:
            reader = router.client(cluster.add_key("first", "readers"))
            wait_until(lambda: reader.status("GetRecord", **KEY) == "OK", 30, "the policy is pushed")
        yield cluster


class Stream:
    def __init__(self, cluster, client):
        self.requests = queue.SimpleQueue()
        cluster.callback(self.requests.put, None)
        self.responses = client.stream("Calls", iter(self.requests.get, None))

    def send(self, method, *requests):
        name = "".join(f"_{it}" if it.isupper() else it for it in method)[1:].upper()
        encoded = (base64.b64encode(encode(method, request)).decode() for request in requests)
        self.requests.put(
            {"calls": [{"id": number, "method": name, "request": it} for number, it in enumerate(encoded)]}
        )

    def call(self, method, /, **request):
        """The response, or the reply if the call has failed."""
        self.send(method, request)
        (reply,) = next(self.responses)["replies"]
        if "error_code" in reply:
            return reply
        response = message_factory.GetMessageClass(METHODS[full_name(method)].output_type)
        return json_format.MessageToDict(
            response.FromString(base64.b64decode(reply.get("response", ""))), preserving_proto_field_name=True
        )


def test_each_method_answers_as_it_does_alone(cluster):
    admin = cluster.router.client(cluster.admin)
    create_people(admin, "same")
    stream, group = Stream(cluster, admin), {"feature_group": "same"}
    once = person("same", id=2) | {"write_id": base64.b64encode(bytes(16)[:15] + b"1").decode()}
    assert [stream.call("PutRecord", **once).get("became_online") for _ in range(2)] == [True, None]
    assert "errors" not in stream.call("BatchWriteRecord", entries=[person("same", id=it) for it in (3, 4)])
    columns = [
        {"name": "id", "texts": {"data": "5", "lengths": [1]}},
        {"name": "at", "texts": {"data": TIME, "lengths": [len(TIME)]}},
    ]
    assert "errors" not in stream.call("PutRecords", **group, columns=columns)
    assert "session" in stream.call(
        "UpdateRecord", **group, record_identifier="3", features=[{"name": "trips", "value": {"integral": 9}}]
    )
    assert "session" in stream.call("DeleteRecord", **group, record_identifier="4", event_time="2024-02-01T00:00:00Z")
    assert sorted(admin.call("ListRecords", **group)["record_identifiers"]) == ["1", "2", "3", "5"]
    keys = {"record_identifiers": list("12345")}
    reads = {
        "GetRecord": group | {"record_identifier": "3"},
        "BatchGetRecord": {"keys": [group | keys]},
        "GetFeatures": {"keys": [keys], "selections": [group]},
    }
    series = 'granary_api_requests_total{code="ok",operation="GetRecord",protocol="grpc"'
    expected, before = [admin.call(method, **request) for method, request in reads.items()], admin.metric(series)
    assert [stream.call(method, **request) for method, request in reads.items()] == expected
    assert admin.metric(series) == before + 1
    assert stream.call("GetRecord", feature_group="none", record_identifier="1")["error_code"] == "not_found"


def test_a_call_gets_the_policies_and_the_quota_of_its_moment(cluster):
    admin, stream = (
        cluster.router.client(cluster.admin),
        Stream(cluster, cluster.router.client(cluster.add_key("ann", "readers"))),
    )
    assert "salary" in str(stream.call("GetRecord", **KEY))
    assert stream.call("PutRecord", **person("users"))["error_code"] == "forbidden"
    admin.call("PutPolicy", name="ann", text='forbid (principal == User::"ann", action, resource);')
    wait_until(lambda: stream.call("GetRecord", **KEY).get("error_code") == "forbidden", 30, "the policy applies")
    admin.call("DeletePolicy", name="ann")
    admin.call("SetQuota", name="ann", reads_per_second=1)
    many = {"keys": [{"feature_group": "users", "record_identifiers": [str(it) for it in range(900)]}]}
    wait_until(lambda: stream.call("BatchGetRecord", **many).get("retry_after_ms"), 30, "the quota applies")
    assert stream.call("GetRecord", **KEY)["error_code"] == "overloaded"


def test_a_stream_ends_cleanly_with_its_key_or_its_token(cluster):
    key, token = cluster.add_key("bob", "readers"), cluster.issuer.identity("eve", groups=["readers"], seconds=5)
    issued, (by_key, by_token) = time.monotonic(), (Stream(cluster, cluster.router.client(it)) for it in (key, token))
    for stream in by_token, by_key:
        assert "found" in stream.call("GetRecord", **KEY)
    cluster.router.client(cluster.admin).call("RevokeAccessKey", id=key.key[0])
    assert list(by_key.responses) == [{"is_last": True}]
    with pytest.raises(grpc.RpcError, match="UNAUTHENTICATED"):
        Stream(cluster, cluster.router.client(key)).call("GetRecord", **KEY)
    wait_until(lambda: time.monotonic() > issued + 6, 30, "the token has expired")
    by_token.send("GetRecord", KEY)
    assert list(by_token.responses) == [{"is_last": True}]


def test_a_router_that_stops_applies_exactly_the_calls_that_it_answers(cluster):
    admin, router = cluster.router.client(cluster.admin), cluster.routers[1]
    create_people(admin, "drained")
    stream = Stream(cluster, router.client(cluster.admin))
    assert stream.call("GetRecord", feature_group="drained", record_identifier="1")["found"]
    stream.send("PutRecord", *(person("drained", id=number) for number in range(5_000)))
    responses = [next(stream.responses)]
    router.process.send_signal(signal.SIGINT)
    responses += stream.responses
    assert responses[-1] == {"is_last": True} and router.process.wait(60) == 0
    written = {reply.get("id", "0") for it in responses for reply in it.get("replies", []) if "error_code" not in reply}
    pages = admin.stream("ScanRecords", [{"feature_group": "drained", "feature_names": ["id"]}])
    assert {it["record_identifier"] for page in pages for it in page.get("records", [])} == written | {"1"}
