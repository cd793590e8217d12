"""Every operation of every port, without an identity and with wrong, expired, foreign and insufficient ones.

The operations come from the protocol definitions. One that is served and has no entry here fails a test.
"""

import base64
import contextlib
import datetime
import functools
import itertools
import re
import urllib.parse
from unittest import mock

import botocore
import grpc
import pyarrow as pa
import pytest
from botocore.auth import S3SigV4Auth, SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from flight_messages import FLIGHT, descriptor, field, flight_data, sql_command, training_set_command
from secured import (DAY, METHODS, PEER_NAME, REFLECTION, SALARY, TIME, Authority, Cluster, Identity, create_people,
                     definition, encode, full_name, person)
from servers import ROOT, wait_until
from users import record

# What an operation needs, if not an action.
NOTHING, IDENTITY, PEER = "nothing", "an identity", "Granary's own processes"

GROUP = {"feature_group": "users"}
KEY = {**GROUP, "record_identifier": "1"}
PUT = person("users", trips=8)
SELECTIONS = [{**GROUP, "feature_names": ["salary"]}]
JOIN = {"cut_off_column": "cut", "joins": [{**GROUP, "spine_key_column": "id"}]}
FILE = {"path": "applied.sql", "sql": "CREATE FEATURE GROUP applied (id String KEY, x Integral)"}
LABELS = pa.table({"id": [1], "cut": [datetime.datetime(2025, 1, 1)]})
COLUMNS = [{"name": "id", "integers": {"values": [2]}}, {"name": "at", "texts": {"data": TIME, "lengths": [len(TIME)]}}]


def spine():
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, LABELS.schema) as writer:
        writer.write(LABELS)
    return base64.b64encode(sink.getvalue()).decode()


# For each method: what it needs, and its messages.
GRPC = {
    "WhoAmI": (IDENTITY, {}),
    "ListAccessKeys": ("ListAccessKeys", {}),
    "ExpireAccessKey": ("ChangeAccessKeys", {"id": "GKSPARE"}),
    "RevokeAccessKey": ("ChangeAccessKeys", {"id": "GKUNWANTED"}),
    "PutPolicy": ("ChangePolicies", {"name": "new", "text": "permit (principal, action, resource);"}),
    **dict.fromkeys(["Grant", "Revoke"], ("ChangePolicies", {"grantee": "role:x", "role": "reader", "feature_groups": ["users"]})),
    "ListPolicies": ("ReadPolicies", {}),
    "Explain": ("ReadPolicies", {"principal": "alice", "action": "GetRecord", "resource": "users"}),
    "DeletePolicy": ("ChangePolicies", {"name": "others"}),
    "SetQuota": ("ChangeQuotas", {"name": "other", "running_jobs": 1}),
    "DeleteQuota": ("ChangeQuotas", {"name": "other"}),
    **dict.fromkeys(["ListQuotas", "Quotas/GetUsage"], (IDENTITY, {})),
    "CreateFeatureGroup": ("CreateFeatureGroup", definition("new")),
    "DescribeFeatureGroup": ("DescribeFeatureGroup", {"name": "users"}),
    "ListFeatureGroups": ("ListFeatureGroups", {}),
    "DeleteFeatureGroup": ("DeleteFeatureGroup", {"name": "spare"}),
    "UpdateFeatureGroup": ("UpdateFeatureGroup", {"name": "users", "online": {"ttl": {}}}),
    "UpdateFeatureMetadata": ("UpdateFeatureMetadata", {**GROUP, "feature": "salary", "description": "changed"}),
    "UpdateTags": ("AddTags", {**GROUP, "set": {"team": "changed"}}),
    "Search": ("Search", {"resource": "SEARCH_RESOURCE_FEATURE_GROUP"}),
    "CreateFeatureService": ("CreateFeatureService", {"name": "new", "selections": SELECTIONS}),
    "SetBaseline": ("SetBaseline", {"feature_service": "pay"}),
    "SetServingLog": ("UpdateFeatureService", {"feature_service": "pay"}),
    "MeasureSkew": ("DescribeFeatureService", {"feature_service": "logged", "until_us": 1}),
    "UpdateFeatureService": ("UpdateFeatureService", {"name": "pay", "selections": [GROUP]}),
    "DescribeFeatureService": ("DescribeFeatureService", {"name": "pay"}),
    "ListFeatureServices": ("ListFeatureServices", {}),
    "DeleteFeatureService": ("DeleteFeatureService", {"name": "pay"}),
    "Define": ("CreateFeatureService", {"sql": "CREATE FEATURE SERVICE raised AS SELECT users.salary * 2 AS twice"}),
    **dict.fromkeys(["GetFeatureViewStatus", "RepairFeatureView"], ("DescribeFeatureGroup", {"name": "cities"})),
    "VerifyFeatureView": ("ReadHistory", {"name": "cities"}),
    **dict.fromkeys(["GetGroupUsage", "Subscribe"], ("ReadHistory", GROUP)),
    **dict.fromkeys(["PlanDefinitions", "ApplyDefinitions"], ("PlanDefinitions", {"files": [FILE]})),
    **dict.fromkeys(["ExportDefinitions", "GetLineage"], ("ListFeatureGroups", {})),
    "ListViewRuns": ("DescribeFeatureGroup", {"name": "wages"}),
    "Backfill": ("WriteHistory", {"name": "wages", "from_s": 20_000 * DAY, "to_s": 20_006 * DAY}),
    "WaitForViews": (IDENTITY, {}),
    "ListSources": ("ListFeatureGroups", {}),
    "DescribeSource": ("DescribeFeatureGroup", {"name": "staff_in"}),
    **dict.fromkeys(["PauseSource", "ResumeSource", "ReplaySource"], ("PutRecord", {"name": "staff_in"})),
    "ResetSource": ("PutRecord", {"name": "staff_in", "start": "end"}),
    "DeleteSource": ("PutRecord", {"name": "staff_in"}),
    "PutRecord": ("PutRecord", PUT),
    "GetRecord": ("GetRecord", KEY),
    "BatchGetRecord": ("BatchGetRecord", {"keys": [{**GROUP, "record_identifiers": ["1"]}]}),
    "GetFeatures": ("GetRecord", {"keys": [{"record_identifiers": ["1"]}], "selections": SELECTIONS}),
    "BatchWriteRecord": ("PutRecord", {"entries": [PUT]}),
    "PutRecords": ("PutRecord", {**GROUP, "columns": COLUMNS}),
    "Ingest": ("PutRecord", {"items": [{"number": 1, "put": PUT}]}),
    # The request is KEY.
    "Calls": ("GetRecord", {"calls": [{"method": "GET_RECORD", "request": base64.b64encode(b"\n\5users\x12\0011").decode()}]}),
    "UpdateRecord": ("PutRecord", {**KEY, "features": [{"name": "trips", "value": {"integral": 9}}]}),
    "ListRecords": ("ListRecords", GROUP),
    "ScanRecords": ("ListRecords", GROUP),
    "DeleteRecord": ("DeleteRecord", {**KEY, "event_time": "2024-02-01T00:00:00Z"}),
    "GetFeastServingInfo": (IDENTITY, {}),
    "GetOnlineFeatures": (
        "GetRecord", {"features": {"val": ["users:salary"]}, "entities": {"id": {"val": [{"int64_val": 1}]}}}),
    "Sql": ("ReadHistory", {"sql": "SELECT * FROM users"}),
    "PointInTimeJoin": ("ReadHistory", {**JOIN, "spine_sql": "SELECT 1 AS id, now() AS cut"}),
    "TrainingSet": ("ReadHistory", {"options": JOIN}, {"ipc": spine()}),
    "WaitForOffline": ("DescribeFeatureGroup", {**GROUP, "timeout_ms": 30_000}),
    "OfflineStatus": ("DescribeFeatureGroup", GROUP),
    "ListTrainingSets": (IDENTITY, {}),
    "RebuildTrainingSet": ("ChangePolicies", {"name": "kept"}),
    "DeleteTrainingSet": ("ChangePolicies", {"name": "spare"}),
    "PinTrainingSet": ("ChangePolicies", {"name": "kept", "pinned": True}),
    "Jobs/Load": ("WriteHistory", {"options": {**GROUP, "load_id": "new"}}, {"commit": True}),
    "PlanLoad": ("WriteHistory", {**GROUP, "load_id": "new"}),
    **dict.fromkeys(["Optimize", "VerifyTable"], ("WriteHistory", GROUP)),
    "Vacuum": ("PurgeRecord", GROUP),
    "DescribeBackup": ("DescribeCluster", {}),
    "ListJobs": (IDENTITY, {}),
    **dict.fromkeys(["GetJob", "CancelJob"], ("ChangePolicies", {"id": "0" * 20})),
    "Profile": ("ReadHistory", GROUP),
    "Revert": ("WriteHistory", {**GROUP, "written_until_us": 1, "apply": True}),
    "Purge": ("PurgeRecord", {**GROUP, "records": ["1"]}),
    "ListPurgedRecords": ("PurgeRecord", GROUP),
    "DropFeatureGroup": ("DropFeatureGroup", {"feature_group": "gone"}),
    "AcceptDataLoss": ("PurgeRecord", {**GROUP, "dry_run": True}),
    "SetRetention": ("PurgeRecord", {**GROUP, "retention_seconds": 86_400}),
    "ChangeCluster": ("ChangeCluster", {"set_paused": True}),
    "ForgetRole": ("ChangeCluster", {"role": "controller"}),
    **dict.fromkeys(["DescribeCluster", "WatchCatalog", "Hello", "Status"], ("DescribeCluster", {})),
    **dict.fromkeys(
        """Heartbeat Propose ReadCatalogVersion Assign AppendEntries CoalescedHeartbeat Vote PreVote TransferLeader
        VerifyLeader ProbeLeader InstallSnapshot SnapshotProgress FetchSnapshot ReportLogProgress Write Read ReadShards
        List ReadIndex ReadSegments ReadEvents TakeFlushRequest Acknowledge StateDigests Scrub BatchCommands Erase RemoveTraces
        ChangeSource ReadServedSample ForgetServedSample ReportWarehouse ReportProcess Views/Call Shard/Load
        Backup/Poll ReadLog ReadBase CallLeader ReportUsage UsageLedger/GetUsage ReadDailyUsage""".split(), (PEER, {})),
}


def flight_methods():
    """The same for Arrow Flight, with encoded messages."""
    sql = "SELECT * FROM users"
    statement = sql_command("CommandStatementQuery", sql)
    prepare = sql_command("ActionCreatePreparedStatementRequest", sql)
    return {
        **dict.fromkeys(["Handshake", "ListFlights", "ListActions"], (IDENTITY, [b""])),
        **dict.fromkeys(["GetFlightInfo", "PollFlightInfo", "GetSchema"], ("ReadHistory", [descriptor(statement)])),
        "DoGet": ("ReadHistory", [field(1, statement)]),
        # It only adds parameters to a handle.
        "DoPut": (IDENTITY, flight_data(sql_command("CommandPreparedStatementQuery", field(1, sql)), LABELS)),
        "DoExchange": ("ReadHistory", flight_data(training_set_command(**JOIN), LABELS)),
        "DoAction": ("ReadHistory", [field(1, "CreatePreparedStatement") + field(2, prepare)]),
    }


FRAME = {"id": [3], "at": [TIME], "city": ["Porto"], "trips": [1], "salary": [1]}
# For each path: what it needs, and the body if it is a POST.
ROUTES = {
    "/livez": (NOTHING, None),
    "/readyz": (NOTHING, None),
    "/health": (NOTHING, None),
    "/metrics": ("ReadMetrics", None),
    "/can-stop": ("DescribeCluster", None),
    "/-/offline/wait?feature_group=users": ("DescribeFeatureGroup", None),
    "/get-online-features": ("GetRecord", {"features": ["users:salary"], "entities": {"id": [1]}}),
    "/write-to-online-store": ("PutRecord", {"feature_view_name": "users", "df": FRAME}),
    "/push": ("PutRecord", {"push_source_name": "users", "df": FRAME}),
}

# For each kind of port: the gRPC methods and paths that it serves.
ROUTER = r"\.(Access|Quotas|Sources|FeatureStore|ServingService)/|^/(livez|readyz|metrics|health|get-online|write-to|push)"
QUERY = r"\.(Query|Jobs|FlightService)/|^/-/"
SERVES = {
    "router": ROUTER,
    "query": QUERY,
    "dev": rf"{ROUTER}|{QUERY}|\.Meta/",
    "node": r"\.internal\.",
    "node probes": r"^/(livez|readyz|metrics|can-stop)",
    "probes": r"^/(livez|readyz|metrics)",
}

# The served operations, each with `:` and its action if that has another name.
AWS = {
    "sagemaker-featurestore-runtime": """GetRecord BatchGetRecord ListRecords PutRecord BatchWriteRecord:PutRecord
        UpdateRecord DeleteRecord""",
    "sagemaker": """CreateFeatureGroup DescribeFeatureGroup UpdateFeatureGroup ListFeatureGroups DescribeFeatureMetadata
        UpdateFeatureMetadata AddTags ListTags DeleteTags Search DeleteFeatureGroup""",
    "athena": """StartQueryExecution GetQueryExecution BatchGetQueryExecution ListQueryExecutions GetQueryResults
        StopQueryExecution GetWorkGroup ListWorkGroups GetDataCatalog ListDataCatalogs GetDatabase ListDatabases
        GetTableMetadata ListTableMetadata""",
    "glue": """GetDatabase GetDatabases CreateDatabase GetTable GetTables SearchTables CreateTable UpdateTable
        GetPartitions DeleteTable BatchDeleteTable DeleteDatabase""",
    "lakeformation": """RegisterResource UpdateResource DescribeResource ListResources GrantPermissions ListPermissions
        RevokePermissions DeregisterResource GetDataLakeSettings PutDataLakeSettings GetDataLakePrincipal""",
    "s3": """ListBuckets:ListAllMyBuckets CreateBucket HeadBucket:ListBucket ListObjects:ListBucket
        ListObjectsV2:ListBucket GetBucketLocation GetBucketPolicy PutBucketPolicy DeleteBucketPolicy GetBucketTagging
        GetBucketVersioning GetBucketEncryption:GetEncryptionConfiguration GetObject HeadObject:GetObject
        GetObjectTagging PutObject CopyObject:PutObject CreateMultipartUpload:PutObject UploadPart:PutObject
        UploadPartCopy:PutObject CompleteMultipartUpload:PutObject AbortMultipartUpload DeleteObject
        DeleteObjects:DeleteObject DeleteBucket ListDirectoryBuckets:ListAllMyBuckets""",
    "sts": "GetCallerIdentity",
    "iam": "GetRole",
}

ROLE = "arn:aws:iam::000000000000:role/admin"
TABLE = {"Name": "kept", "StorageDescriptor": {"Location": "s3://files/t/", "Columns": [{"Name": "a", "Type": "int"}]}}
RECORD = record(id="1", at="2024-03-01T00:00:00Z")
# Required parameters by their name. Those that are not here are made up from their shape.
PARAMETERS = {
    "FeatureGroupName": "users", "FeatureName": "salary", "RecordIdentifierValueAsString": "1", "Record": RECORD,
    "RecordIdentifiersValueAsString": ["1"], "Features": record(trips="9"), "EventTime": "2024-04-01T00:00:00Z",
    "ResourceArn": "arn:aws:sagemaker:us-east-1:000000000000:feature-group/users", "TagKeys": ["team"],
    "WorkGroup": "primary", "CatalogName": "AwsDataCatalog", "DatabaseName": "kept", "TableName": "kept",
    "Name": "kept", "TablesToDelete": ["kept"], "Bucket": "files", "Key": "kept", "CopySource": "files/kept",
    "RoleArn": ROLE, "Permissions": ["ALL"],
}
GRANT = {"Principal": {"DataLakePrincipalIdentifier": ROLE},
         "Resource": {"Table": {"DatabaseName": "default", "Name": "kept"}}}
LOCATION = {"ResourceArn": "arn:aws:s3:::files/t"}
# Further parameters of served operations.
REQUESTS = {
    "PutBucketPolicy": {"Policy": '{"Statement": []}'},
    "CreateFeatureGroup": {
        "FeatureGroupName": "newer", "RecordIdentifierFeatureName": "id", "EventTimeFeatureName": "at",
        "FeatureDefinitions": [{"FeatureName": name, "FeatureType": "String"} for name in ("id", "at")],
        "OnlineStoreConfig": {"EnableOnlineStore": True}},
    "UpdateFeatureGroup": {"FeatureAdditions": [{"FeatureName": "added", "FeatureType": "String"}]},
    "UpdateFeatureMetadata": {"Description": "changed"},
    "DeleteFeatureGroup": {"FeatureGroupName": "reserve"},
    "Search": {"Resource": "FeatureGroup"},
    "StartQueryExecution": {"QueryString": "SELECT 1", "ResultConfiguration": {"OutputLocation": "s3://results/"}},
    "GetDataCatalog": {"Name": "AwsDataCatalog"},
    "CreateDatabase": {"DatabaseInput": {"Name": "new"}},
    "CreateTable": {"TableInput": {**TABLE, "Name": "new"}},
    "UpdateTable": {"TableInput": {**TABLE, "Description": "changed"}},
    "RegisterResource": {**LOCATION, "RoleArn": ROLE},
    **dict.fromkeys(["UpdateResource", "DescribeResource", "DeregisterResource"], LOCATION),
    **dict.fromkeys(["GrantPermissions", "RevokePermissions"], GRANT),
    "CreateBucket": {"Bucket": "new"},
    "CopyObject": {"Key": "copy"},
    "CompleteMultipartUpload": {"MultipartUpload": {"Parts": [{"PartNumber": 1, "ETag": "other"}]}},
}
# What an administrator gets, if not a success.
ERRORS = {
    "GetBucketPolicy": "NoSuchBucketPolicy", "GetBucketTagging": "NoSuchTagSet", "DeleteBucket": "BucketNotEmpty",
    "GetBucketEncryption": "ConfigurationNotFound", "CompleteMultipartUpload": "InvalidPart",
    "UploadPartCopy": "NotImplemented",
}


@pytest.fixture(scope="module", params=["processes with TLS", "dev without TLS"])
def cluster(request, tmp_path_factory):
    is_dev = request.param.startswith("dev")
    with Cluster(tmp_path_factory.mktemp("table"), ["dev"] if is_dev else Cluster.ROLES) as cluster:
        cluster.nobody = cluster.add_key("nobody", "guests")
        cluster.keys.write_text(cluster.keys.read_text() + "GKSPARE secret\nGKUNWANTED secret\n")
        cluster.start(cluster.authentication | ({} if is_dev else cluster.tls))
        cluster.peer = cluster.peer_key if is_dev else Identity(certificate=cluster.certificate)
        cluster.internal = cluster.router.port + 1 if is_dev else cluster.nodes[0].port
        cluster.ports = [("node", cluster.internal), (cluster.router.role, cluster.router.port)]
        if not is_dev:
            cluster.ports += [("query", cluster.query.port), ("node probes", cluster.nodes[0].probes)]
            cluster.ports += [("probes", process.probes) for process in cluster.of("query", "compactor")]
        populate(cluster)
        yield cluster


@functools.cache
def sdk(cluster, service):
    process = cluster.router if service.startswith("sagemaker") else cluster.query
    return process.client(cluster.admin).aws(
        service, parameter_validation=False, inject_host_prefix=False, request_checksum_calculation="when_required")


def populate(cluster):
    """Creates what the requests refer to, and a policy that permits everything to somebody else."""
    admin = cluster.router.client(cluster.admin)
    s3, glue, athena = (sdk(cluster, service) for service in ("s3", "glue", "athena"))
    for name in ("users", "spare", "reserve", "staff"):
        create_people(admin, name, team="growth", feast_push_source=name)
    admin.call("CreateFeatureGroup", **definition("gone"))
    admin.call("DeleteFeatureGroup", name="gone")
    admin.call("CreateFeatureService", name="pay", selections=SELECTIONS)
    admin.call("CreateFeatureService", name="logged", selections=SELECTIONS)
    for share in (1, 0):
        admin.call("SetServingLog", feature_service="logged", share=share)
    view = "CREATE FEATURE VIEW cities AS SELECT city, max(salary) OVER last ('1h') AS top FROM users GROUP BY city"
    admin.call("Define", sql=view)
    admin.call("Define", sql="CREATE FEATURE VIEW wages EVERY '7d' AS SELECT city, max(salary) AS top FROM staff GROUP BY city")
    admin.call("Define", sql="CREATE SOURCE staff_in INTO staff FROM KAFKA (connection 'prod', topic 'staff', format 'json')")
    admin.call("PutPolicy", name="others", text='permit (principal in Role::"others", action, resource);')
    # Otherwise no query would get as far as its tables. test_query_sharing.py has the callers without this action.
    admin.call("PutPolicy", name="queries", text='permit (principal, action == Action::"RunQuery", resource);')
    for client in [process.client(cluster.nobody, process.probes) for process in cluster.processes]:
        wait_until(lambda: client.http("GET", "/metrics")[0] == 403, 30, "the policy is pushed")
    s3.put_object(Bucket="files", Key="kept", Body=SALARY)
    glue.create_database(DatabaseInput={"Name": "kept"})
    for database in ("kept", "default"):
        glue.create_table(DatabaseName=database, TableInput=TABLE)
    execution = athena.start_query_execution(**REQUESTS["StartQueryExecution"])["QueryExecutionId"]
    wait_until(lambda: "SUCCEEDED" in str(athena.get_query_execution(QueryExecutionId=execution)), 60, "the query")
    assert cluster.query.client(cluster.admin).call("WaitForOffline", timeout_ms=50_000)["caught_up"]
    for name in ("kept", "spare"):
        saved = [{"options": {**JOIN, "save": {"name": name}}}, {"ipc": spine()}]
        assert list(cluster.query.client(cluster.admin).stream("TrainingSet", saved))
    history = cluster.query.client(cluster.admin)
    for name in ("cities", "wages"):
        history.call("RepairFeatureView", name=name)
    wait_until(lambda: not history.call("ListJobs", only_running=True), 60, "the first run has ended")
    upload = s3.create_multipart_upload(Bucket="files", Key="kept")["UploadId"]
    cluster.parameters = {**PARAMETERS, "QueryExecutionId": execution, "QueryExecutionIds": [execution]}
    cluster.parameters["UploadId"] = upload


@pytest.fixture
def unchanged(cluster):
    """Fails if the test has changed anything."""
    admin, node = (cluster.router.client(cluster.admin, port) for port in (cluster.router.port, cluster.internal))

    def state():
        lists = [admin.call(method) for method in ("ListFeatureGroups", "ListFeatureServices", "ListPolicies", "ListSources")]
        lists += [{**key, "last_used_at_ms": None} for key in admin.call("ListAccessKeys")["keys"]]
        # The compactor maintains the groups' own files, their statistics and the backup at any time.
        # It also copies the catalog, which records the first use of a key. The query service stores the usage of earlier tests.
        files = [path for path in (cluster.directory / "lake").rglob("*") if not {"offline-store", "statistics", "backup", "catalog"} & {*path.parts}]
        files = {path: path.is_file() and path.read_bytes() for path in files if path.name.split("#")[0] != "usage"}
        return lists, files, list(admin.stream("ScanRecords", [GROUP])), node.call("DescribeCluster").get("paused")

    before = state()
    yield
    assert state() == before


def strangers(cluster):
    """Callers that must not be authenticated."""
    token = functools.partial(cluster.issuer.identity, "alice", groups=["others"])
    callers = {
        "no identity": Identity(),
        "wrong secret": Identity(key=(cluster.admin.key[0], cluster.nobody.key[1])),
        "foreign key": Identity(key=("GKFOREIGN", cluster.admin.key[1])),
        "wrong signing key": token(key=cluster.issuer.new_key()),
        "expired token": token(seconds=-1),
        "foreign issuer": token(iss="https://example.org"),
        "foreign audience": token(aud="another"),
    }
    if cluster.router.roots:
        callers["certificate without a SPIFFE name"] = Identity(certificate=cluster.authority.issue("admin"))
    return callers


def guests(cluster):
    """Authenticated callers to whom no statement applies, although some have the names of those who may."""
    callers = {"key": cluster.nobody, "token": cluster.issuer.identity("cluster", groups=["others", "admin"])}
    if cluster.router.roots:
        callers["certificate"] = Identity(certificate=cluster.authority.issue(f"spiffe://{PEER_NAME}/admin"))
    return callers


def clients(cluster, callers):
    for kind, port in cluster.ports:
        for who, identity in callers.items():
            yield kind, who, cluster.router.client(identity, port)


def attempt(client, name, messages):
    """The status of a call, and its message or first response."""
    try:
        return "OK", next(client.raw(name, messages), b"").decode(errors="replace")
    except grpc.RpcError as error:
        return error.code().name, error.details()


def calls():
    for method, (needs, *requests) in GRPC.items():
        yield full_name(method), needs, [encode(method, request) for request in requests]
    for method, (needs, messages) in flight_methods().items():
        yield f"{FLIGHT}/{method}", needs, messages


def names_action(text, action):
    return re.search(rf"is not authorized to perform (\w+:)?{action} on \w+::.+: \w+", text)


def assert_none(mistakes):
    assert not mistakes, "\n".join(str(mistake)[:400] for mistake in mistakes)


def test_the_table_has_every_method_and_route(cluster):
    assert {full_name(method) for method in GRPC} == set(METHODS)
    sources = "".join(path.read_text() for path in ROOT.glob("crates/*/src/**/*.rs"))
    # Flight's definition is not in proto/. Its trait has a function for each method, and none has a default.
    [functions] = re.findall(r"^impl FlightService for .*?^}", sources, re.DOTALL | re.MULTILINE)
    assert {name.title().replace("_", "") for name in re.findall(r"async fn (\w+)", functions)} == set(flight_methods())
    route = r'(?:\.route\(\s*|\(&Method::\w+, )"(/[-a-z/]+)"(?:\) =>|, (?:get|post|put|delete|any))'
    assert set(re.findall(route, sources)) == {path.split("?")[0] for path in ROUTES}
    assert all(re.search("|".join(SERVES.values()), name) for name in [*METHODS, *ROUTES])


def test_grpc_refuses_strangers(cluster, unchanged):
    mistakes, table = [], [*calls(), (REFLECTION, IDENTITY, [b""])]
    for kind, who, client in clients(cluster, strangers(cluster)):
        for name, _, messages in table:
            if who == "no identity" or name == REFLECTION or re.search(SERVES[kind], name):
                if (outcome := attempt(client, name, messages))[0] != "UNAUTHENTICATED":
                    mistakes.append((kind, who, name, outcome))
        if "probes" not in kind:
            assert attempt(client, "grpc.health.v1.Health/Check", [b""])[0] == "OK"
    assert_none(mistakes)


def test_grpc_denies_what_no_statement_permits(cluster, unchanged):
    mistakes, table = [], list(calls())
    for kind, who, client in clients(cluster, guests(cluster)):
        for name, needs, messages in table:
            status, text = attempt(client, name, messages)
            if not re.search(SERVES[kind], name):
                is_right = status == ("PERMISSION_DENIED" if kind == "node" else "UNIMPLEMENTED")
            elif needs == IDENTITY:
                is_right = status == "OK"
            else:
                # These streams refuse each item.
                is_right = status == ("OK" if name.endswith(("/Ingest", "/Calls")) else "PERMISSION_DENIED")
                is_right = is_right and (PEER in text if needs == PEER else names_action(text, needs))
            if not is_right:
                mistakes.append((kind, who, name, status, text))
    assert_none(mistakes)


def test_internal_methods_refuse_administrators(cluster, unchanged):
    # With TLS, only a certificate makes a caller one of Granary's processes.
    callers = {"administrator": cluster.admin} | ({"key": cluster.peer_key} if cluster.router.roots else {})
    for kind, who, client in clients(cluster, callers):
        for name, needs, messages in calls():
            if needs == PEER and re.search(SERVES[kind], name):
                assert attempt(client, name, messages)[0] in ("PERMISSION_DENIED", "UNAUTHENTICATED"), (who, name)


def test_expired_and_foreign_certificates_get_no_connection(cluster):
    if not cluster.router.roots:
        pytest.skip("needs TLS")
    callers = {}
    for name in (PEER_NAME, "spiffe://example.org/alice"):
        callers[f"expired {name}"] = Identity(certificate=cluster.authority.issue(name, seconds=-DAY))
        callers[f"foreign {name}"] = Identity(certificate=Authority(cluster.directory).issue(name))
    for kind, who, client in clients(cluster, callers):
        assert client.status("Status") == "UNAVAILABLE", (kind, who)
        with pytest.raises(OSError):
            client.http("GET", "/livez")


def request_route(client, path, body):
    """The status and the text. A node is not ready during an election, as when shards go to their preferred leaders."""
    def settled():
        status, text = client.http("POST" if body else "GET", path, body)
        return None if (path, status) == ("/readyz", 503) and "has no leader" in text else (status, text)

    return wait_until(settled, 10, "the election ends")


def test_routes_refuse_strangers_and_deny_what_no_statement_permits(cluster, unchanged):
    mistakes, known = [], guests(cluster)
    for kind, who, client in clients(cluster, strangers(cluster) | known):
        # The internal port speaks only gRPC.
        for path, (needs, body) in ROUTES.items() if kind != "node" else ():
            status, text = request_route(client, path, body)
            if not re.search(SERVES[kind], path):
                is_right = 400 <= status < 500
            elif needs == NOTHING:
                is_right = status == 200
            else:
                is_right = status == 403 and names_action(text, needs) if who in known else status == 401
            if not is_right:
                mistakes.append((kind, who, path, status, text))
    assert_none(mistakes)


def served(service):
    """The action of each served operation."""
    return {entry.split(":")[0]: entry.split(":")[-1] for entry in AWS[service].split()}


def example(shape, parameters):
    """A smallest value of one of botocore's shapes."""
    if shape.type_name == "structure":
        values = {name: example(shape.members[name], parameters) for name in shape.required_members}
        return {name: parameters[name] if type(parameters.get(name)) is type(it) else it for name, it in values.items()}
    if shape.type_name == "list":
        return [example(shape.member, parameters)]
    return {"string": "example", "blob": b"example", "map": {}, "boolean": False}.get(shape.type_name, 1)


class Built(Exception):
    """Takes a request out of boto3 before it is signed."""


def build(cluster, service, operation):
    def take(request, **_):
        raise Built(request)

    client, is_served = sdk(cluster, service), operation in served(service)
    shape = client.meta.service_model.operation_model(operation).input_shape
    parameters = example(shape, cluster.parameters if is_served or service == "s3" else {}) if shape else {}
    client.meta.events.register("before-sign", take)
    try:
        getattr(client, botocore.xform_name(operation))(**parameters | REQUESTS.get(is_served and operation, {}))
    except Built as built:
        return built.args[0].prepare()
    finally:
        client.meta.events.unregister("before-sign", take)


def send(client, service, built, is_signed=True, age=datetime.timedelta(), connection=None):
    """Sends a request as AWS's SDKs do, or else with Basic, Bearer or no header."""
    url = urllib.parse.urlsplit(built.url)
    path = url.path + (f"?{url.query}" if url.query else "")
    body = built.body.getvalue() if hasattr(built.body, "getvalue") else built.body
    headers = {name: value for name, value in built.headers.items() if name != "Expect"}
    if not is_signed:
        return client.http(built.method, path, body, headers | client.identity.headers(), connection)
    request = AWSRequest(built.method, client.endpoint + path, headers, body)
    signer = S3SigV4Auth if service == "s3" else SigV4Auth
    with mock.patch("botocore.auth.get_current_datetime", lambda: datetime.datetime.now(datetime.timezone.utc) - age):
        signer(Credentials(*client.identity.for_aws()), service.split("-")[0], "us-east-1").add_auth(request)
    return client.http(built.method, path, body, dict(request.headers), connection)


def client_of(cluster, service, identity):
    return (cluster.router if service.startswith("sagemaker") else cluster.query).client(identity)


@pytest.mark.parametrize("service", AWS)
def test_aws_operations_without_an_entry_are_not_served(cluster, service):
    if cluster.router.role == "dev":
        pytest.skip("it has the handlers of router and query service")
    mistakes, client = [], client_of(cluster, service, cluster.nobody)
    with contextlib.closing(client.connect()) as connection:
        for operation in sorted(set(sdk(cluster, service).meta.service_model.operation_names) - set(served(service))):
            status, text = send(client, service, build(cluster, service, operation), connection=connection)
            if "does not serve" not in text:
                mistakes.append((operation, status, text))
    assert_none(mistakes)


@pytest.mark.parametrize("service", AWS)
def test_aws_refuses_strangers(cluster, unchanged, service):
    mistakes, callers = [], strangers(cluster) | {"expired signature": cluster.admin}
    requests = {operation: build(cluster, service, operation) for operation in served(service)}
    for who, identity in callers.items():
        client = client_of(cluster, service, identity)
        age = datetime.timedelta(minutes=16 if who == "expired signature" else 0)
        for operation, is_signed in itertools.product(requests, [True] if age else [True, False]):
            status, text = send(client, service, requests[operation], is_signed, age)
            if status not in (401, 403) or "is not authorized" in text:
                mistakes.append((who, operation, is_signed, status, text))
    assert_none(mistakes)


@pytest.mark.parametrize("service", AWS)
def test_aws_denies_what_no_statement_permits(cluster, unchanged, service):
    mistakes = []
    for who, identity in guests(cluster).items():
        client = client_of(cluster, service, identity)
        for (operation, action), is_signed in itertools.product(served(service).items(), [True, False]):
            built = build(cluster, service, operation)
            status, text = send(client, service, built, is_signed)
            if not (is_signed or service.startswith("sagemaker") or "X-Amz-Target" in built.headers):
                # Only a signature says which service such a request is for.
                is_right = status == 400 and ("does not serve" in text or built.method == "HEAD")
            elif service in ("sts", "iam"):
                is_right = status == 200
            else:
                is_right = status == 403 if built.method == "HEAD" else status >= 400 and names_action(text, action)
            if not is_right:
                mistakes.append((who, operation, is_signed, status, text))
    assert_none(mistakes)


def test_the_same_requests_succeed_for_those_who_may(cluster):
    """Shows that the requests are well-formed. It changes what they refer to, so it is the last test."""
    mistakes = []
    for kind, port in reversed(cluster.ports):
        admin, peer = (cluster.router.client(identity, port) for identity in (cluster.admin, cluster.peer))
        for path, (_, body) in ROUTES.items():
            if re.search(SERVES[kind], path):
                status, text = request_route(admin, path, body)
                # Whether a node can stop depends on the moment.
                if status != 200 and (path, status) != ("/can-stop", 503):
                    mistakes.append((kind, path, status, text))
        for name, needs, messages in calls():
            if re.search(SERVES[kind], name):
                status, text = attempt(peer if needs == PEER else admin, name, messages)
                # Internal requests are empty, because they are refused before they are read.
                is_refused = status in ("UNAUTHENTICATED", "UNIMPLEMENTED") or PEER in text or "not authorized" in text
                # The id of a job is not known in advance. test_jobs.py has the calls that succeed.
                expected = "NOT_FOUND" if name.endswith(("/GetJob", "/CancelJob")) else "OK"
                if is_refused or (needs != PEER and status != expected):
                    mistakes.append((kind, name, status, text))
                # A purge outlives its first response, and deletes the log files that the next request may be reading.
                if name.endswith("/Purge"):
                    for job in admin.call("ListJobs", only_running=True).get("jobs", []):
                        admin.ended(job)
    for service in AWS:
        admin = client_of(cluster, service, cluster.admin)
        for operation in served(service):
            status, text = send(admin, service, build(cluster, service, operation))
            if not (ERRORS[operation] in text if operation in ERRORS else status < 300):
                mistakes.append((service, operation, status, text))
    assert_none(mistakes)
