"""Permissions on the offline store: SQL, joins, Athena, Glue, S3 and Lake Formation, by real clients."""

import io
import json
import re
import uuid

import awswrangler
import boto3
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from botocore.exceptions import ClientError

from athena_queries import ended, failure, start
from glue_tables import EVERYBODY, change
from principals import create_group, denied, serving
from secured import ALL_BUT_ADMINISTRATION, SALARY, TIME, Client, Identity
from servers import wait_until
from users import ROLE, code

DATABASE = "sagemaker_featurestore"
# Hana reads everything, Alice two groups without salaries, and Bob no group. Quinn only has a work group.
POLICY = """
permit (principal, action == Action::"RunQuery", resource);
permit (principal in Role::"staff", action in [Action::"Athena", Action::"Glue", Action::"S3"], resource);
permit (principal in Role::"hr", action == Action::"ReadHistory", resource);
permit (principal in Role::"hr", action == Action::"WriteHistory", resource == FeatureGroup::"imported");
permit (principal in Role::"hr", action == Action::"CreateFeatureGroup", resource);
permit (principal == User::"alice", action == Action::"ReadHistory", resource)
when { ["people", "imported"].contains(resource.name) };
@id("salary-is-for-hr")
forbid (principal, action, resource is Feature) when { resource.name == "Salary" } unless { principal in Role::"hr" };
forbid (principal, action, resource)
when { resource.arn like "arn:aws:s3:::files/*locked*" || resource.arn like "arn:aws:glue:*:table/default/locked" };
permit (principal == User::"quinn", action, resource)
when { resource.arn == "arn:aws:athena:us-east-1:000000000000:workgroup/q" || resource.name like "athena-results/*" };
"""


@pytest.fixture(scope="module")
def all_permitted(tmp_path_factory):
    with serving(tmp_path_factory.mktemp("all-permitted")) as lake:
        lake.admin.granary("access", "put", "all", "-", text=ALL_BUT_ADMINISTRATION)
        yield lake


@pytest.fixture(scope="module")
def lake(tmp_path_factory):
    with serving(tmp_path_factory.mktemp("policy")) as lake:
        admin = lake.admin
        lake.people = create_group(admin, "people", TableFormat="Iceberg")
        lake.imported, lake.mergers, lake.gone = (create_group(admin, name) for name in ("imported", "mergers", "gone"))
        assert admin.grpc("WaitForOffline", {})[0].caught_up
        admin.sagemaker.delete_feature_group(FeatureGroupName="gone")
        admin.granary("access", "put", "offline", "-", text=POLICY)
        file = io.BytesIO()
        pq.write_table(pa.table({"id": ["2"], "Salary": [int(SALARY)], "city": ["Rome"], "event_time": [TIME]}), file)
        lake.hana.s3.put_object(Bucket="features", Key=f"{lake.imported.directory}data/a.parquet", Body=file.getvalue())
        wait_until(lambda: len(admin.sql("SELECT id FROM imported")) == 2, 60, "the import")
        yield lake


def test_earlier_versions_have_their_own_columns_and_the_present_permissions(lake):
    admin, hana, alice = lake.admin, lake.hana, lake.alice
    [newest] = alice.sql('SELECT max(version) AS n FROM "imported$history"')
    earlier = f"FOR VERSION AS OF {newest['n'] - 1}"
    assert hana.sql(f"SELECT Salary FROM imported {earlier}") == [{"Salary": int(SALARY)}]
    [row] = alice.sql(f"SELECT * FROM imported {earlier}")
    assert row["city"] == "Oslo" and "Salary" not in row
    assert "salary-is-for-hr" in denied(alice.sql, f"SELECT id FROM imported {earlier} WHERE Salary > 0")
    denied(alice.sql, f"EXPLAIN SELECT id FROM imported {earlier}")
    text = alice.query(f"SELECT * FROM {lake.imported.table} {earlier}")
    assert "Oslo" in text and "Rome" not in text and SALARY not in text
    for table in ("{} FOR VERSION AS OF 0", "{} FOR VERSION AS OF 99", '"{}$history"'):
        # The refusal does not show whether the group or the version exists.
        sql = f"SELECT * FROM {table}"
        assert denied(alice.sql, sql.format("mergers")).replace("mergers", "x") == denied(alice.sql, sql.format("x"))
        alice.refused_query(sql.format(lake.mergers.table))
    reason = failure(hana.athena, f"SELECT * FROM {lake.people.table} FOR VERSION AS OF 99")
    assert reason.startswith("INVALID_ARGUMENTS: the table has no such version"), reason
    own = hana.external_table("s3://files/versions/")
    assert failure(hana.athena, f"SELECT * FROM {own} FOR VERSION AS OF 0").startswith("NOT_SUPPORTED")

    create_group(admin, "grown", S3StorageConfig={"S3Uri": "s3://own"})
    assert admin.grpc("WaitForOffline", {})[0].caught_up
    [before] = admin.sql('SELECT max(version) AS n FROM "grown$history"')
    admin.sagemaker.update_feature_group(
        FeatureGroupName="grown", FeatureAdditions=[{"FeatureName": "added", "FeatureType": "String"}])
    assert admin.sql("SELECT added FROM grown") == [{"added": None}]
    for user in (admin, hana):
        [row] = user.sql(f"SELECT * FROM grown FOR VERSION AS OF {before['n']}")
        assert row["city"] == "Oslo" and "added" not in row
    admin.sagemaker.delete_feature_group(FeatureGroupName="grown")


def test_the_files_of_a_group_stay_closed_after_its_hidden_feature_is_dropped(lake):
    create_group(lake.admin, "shrunk", S3StorageConfig={"S3Uri": "s3://shrunk"})
    policy = """
    permit (principal == User::"bob", action == Action::"ReadHistory", resource == FeatureGroup::"shrunk");
    forbid (principal == User::"bob", action, resource == Feature::"shrunk/Salary");
    """
    lake.admin.granary("feature-group", "update", "shrunk", "--drop-feature", "Salary")
    lake.admin.granary("access", "put", "shrunk", "-", text=policy)
    assert lake.admin.grpc("WaitForOffline", {})[0].caught_up
    assert lake.bob.sql("SELECT city FROM shrunk") == [{"city": "Oslo"}]
    assert "need every feature" in denied(lake.bob.sql, 'SELECT "$path" FROM shrunk')
    lake.admin.granary("access", "delete", "shrunk")
    lake.admin.sagemaker.delete_feature_group(FeatureGroupName="shrunk")


@pytest.mark.parametrize("group, count", [("people", 1), ("imported", 2)])
def test_all_columns_are_those_that_one_may_read(lake, group, count):
    table = getattr(lake, group).table
    rows = lake.hana.sql(f"SELECT * FROM {group} ORDER BY id")
    assert [row.pop("Salary") for row in rows] == [int(SALARY)] * count
    assert lake.alice.sql(f"SELECT * FROM {group} ORDER BY id") == rows
    assert lake.alice.sql(f"SELECT count(*) AS n FROM {group}") == [{"n": count}]
    joined = f"SELECT b.city FROM {group} a JOIN {group} b USING (id) WHERE a.city < 'P' ORDER BY b.id LIMIT 5"
    assert lake.alice.sql(joined) == [{"city": "Oslo"}]
    assert SALARY in lake.hana.query(f"SELECT * FROM {table}")
    for text in (lake.alice.query(f"SELECT * FROM {table}"), lake.alice.granary("sql", f"SELECT * FROM {group}")):
        assert "Oslo" in text and SALARY not in text


@pytest.mark.parametrize("sql", [
    "SELECT salary FROM {}",
    'SELECT t."Salary" FROM {} t',
    "SELECT id FROM {} WHERE SALARY > 1",
    "SELECT id FROM {} ORDER BY salary",
    "SELECT id FROM {} t ORDER BY t.salary + 1",
    "SELECT count(*) FROM {} GROUP BY salary",
    "SELECT id FROM {} GROUP BY id HAVING max(salary) > 1",
    "SELECT rank() OVER (ORDER BY salary) FROM {}",
    "SELECT 1 FROM {0} a JOIN {0} b ON a.salary = b.salary",
    'SELECT 1 FROM {0} a JOIN {0} b USING ("Salary")',
    "WITH t AS (SELECT * FROM {}) SELECT (SELECT max(salary) FROM t)",
    'SELECT "$file_size" FROM {}',
    "EXPLAIN SELECT id FROM {}",
    "EXPLAIN ANALYZE SELECT id FROM {}",
])
def test_a_hidden_feature_is_refused_wherever_it_is_named(lake, sql):
    assert lake.hana.sql(sql.format("people"))
    for reason in denied(lake.alice.sql, sql.format("people")), lake.alice.refused_query(sql.format(lake.people.table)):
        assert "people/Salary" in reason and "salary-is-for-hr" in reason


def test_joins_and_training_sets_have_the_same_rules(lake):
    spine, stream = pa.table({"id": ["1"], "cut": [TIME]}), io.BytesIO()
    with pa.ipc.new_stream(stream, spine.schema) as writer:
        writer.write_table(spine)

    def join(user, spine_sql=f"SELECT '1' AS id, '{TIME}' AS cut", **options):
        return user.rows("PointInTimeJoin", {"spine_sql": spine_sql, "cut_off_column": "cut", **options})

    def training_set(user, **options):
        return user.rows("TrainingSet", {"options": {"cut_off_column": "cut", **options}}, {"ipc": stream.getvalue()})

    everything, named = [{"feature_group": "people"}], [{"feature_group": "people", "feature_names": ["Salary"]}]
    for read in (join, training_set):
        (row,) = read(lake.hana, joins=everything)
        assert row.pop("Salary") == int(SALARY)
        assert read(lake.alice, joins=everything) == [row]
        assert "salary-is-for-hr" in denied(read, lake.alice, joins=named)
        assert "ReadHistory" in denied(read, lake.bob, joins=everything)
    assert "mergers" in denied(join, lake.alice, "SELECT id, event_time AS cut FROM mergers", joins=everything)
    lake.admin.grpc("CreateFeatureService", {"name": "pay", "selections": named}, service="granary.v1.FeatureStore")
    assert training_set(lake.hana, feature_service="pay")[0]["Salary"] == int(SALARY)
    assert "salary-is-for-hr" in denied(training_set, lake.alice, feature_service="pay")

    def in_sql(source, select="SELECT *", spine=f"(SELECT '1' AS id, '{TIME}' AS cut)"):
        return f"{select} FROM point_in_time_join({spine}, 'cut', {source})"

    people, pay = "feature_group('people')", "feature_service('pay')"
    assert lake.alice.sql(in_sql(people)) == [row]
    assert lake.hana.sql(in_sql(pay))[0]["Salary"] == int(SALARY)
    for sql in (in_sql(pay), in_sql("feature_group('people', features => ['Salary'])"), in_sql(people, "SELECT salary")):
        assert "salary-is-for-hr" in denied(lake.alice.sql, sql)
    assert "ReadHistory" in denied(lake.bob.sql, in_sql(people))
    assert "mergers" in denied(lake.alice.sql, in_sql(people, spine="mergers"))
    denied(lake.alice.sql, in_sql(people, "EXPLAIN ANALYZE SELECT *"))


def test_other_groups_are_neither_read_nor_listed(lake):
    for listing in (
        lambda user: user.sql("SHOW TABLES"),
        lambda user: user.sql("SELECT * FROM information_schema.columns"),
        lambda user: user.grpc("OfflineStatus", {}),
        lambda user: user.query("SHOW TABLES"),
        lambda user: user.query("SELECT * FROM information_schema.tables"),
        lambda user: user.athena.list_table_metadata(CatalogName="AwsDataCatalog", DatabaseName=DATABASE),
        lambda user: user.glue.get_tables(DatabaseName=DATABASE),
        lambda user: user.glue.search_tables(),
    ):
        assert "mergers" in str(listing(lake.hana))
        listed = str(listing(lake.alice))
        assert "people" in listed and "mergers" not in listed
    alice = lake.alice
    for ask in (
        lambda name: alice.sql(f"SELECT count(*) FROM {name}"),
        lambda name: alice.grpc("OfflineStatus", {"feature_group": name}),
        lambda name: alice.grpc("WaitForOffline", {"feature_group": name}),
    ):
        assert ask("people")
        assert denied(ask, "mergers").replace("mergers", "merger") == denied(ask, "merger")
    alice.refused_query(f"SELECT count(*) FROM {lake.mergers.table}")
    alice.refused_query(f"DESCRIBE {lake.mergers.table}")
    assert code(alice.glue.get_table, DatabaseName=DATABASE, Name=lake.mergers.table) == "AccessDeniedException"
    status = [user.grpc("OfflineStatus", {"feature_group": "imported"})[0].tables[0] for user in (lake.hana, alice)]
    assert [len(table.imported) for table in status] == [1, 0]


def test_the_files_of_a_group_need_every_feature(lake):
    wait_until(lambda: lake.hana.keys("features", Prefix=f"{lake.people.directory}metadata/"), 30, "Iceberg's metadata")
    keys = lake.hana.keys("features")
    assert all(any(part in key for key in keys) for part in ("_delta_log/", ".parquet", lake.gone.directory))
    file = next(key for key in keys if key.startswith(lake.people.directory) and key.endswith(".parquet"))
    lake.hana.s3.copy_object(Bucket="files", Key="copy", CopySource=f"features/{file}")
    inside, above = (lake.bob.external_table(f"s3://features/{at}") for at in (file.rsplit("/", 1)[0], ""))
    assert lake.hana.query(f"SELECT id FROM {inside}") == '"id"\n"1"\n'
    parent = {"Bucket": "features", "Prefix": lake.people.directory.split("people")[0], "Delimiter": "/"}
    assert len(lake.hana.s3.list_objects_v2(**parent)["CommonPrefixes"]) == 4
    for user in (lake.alice, lake.bob):
        assert user.keys("features") == [] and "CommonPrefixes" not in user.s3.list_objects_v2(**parent)
        assert code(user.keys, "features", Prefix=lake.people.directory) == "AccessDenied"
        for key in (*keys, file.upper(), f"{lake.people.directory}missing"):
            assert code(user.s3.get_object, Bucket="features", Key=key) == "AccessDenied"
        assert code(user.s3.head_object, Bucket="features", Key=file) == "403"
        assert code(user.s3.copy_object, Bucket="files", Key="copy", CopySource=f"features/{file}") == "AccessDenied"
        for table in (inside, above):
            user.refused_query(f"SELECT * FROM {table}")


def test_writing_into_a_group_needs_write_history(lake):
    hana = lake.hana
    hana.s3.put_object(Bucket="files", Key="source")
    for directory in (lake.people.directory, lake.gone.directory, lake.people.directory.replace("people", "future")):
        target = {"Bucket": "features", "Key": f"{directory}data/new.parquet"}
        for call in (hana.s3.put_object, hana.s3.create_multipart_upload, hana.s3.delete_object):
            assert code(call, **target) == "AccessDenied"
        assert code(hana.s3.copy_object, CopySource="files/source", **target) == "AccessDenied"
        deleted = hana.s3.delete_objects(Bucket="features", Delete={"Objects": [{"Key": target["Key"]}]})
        assert deleted["Errors"][0]["Code"] == "AccessDenied"
        assert_athena_cannot_write(hana, f"s3://features/{directory}data/new/")
    with pytest.raises(ClientError, match="AccessDeniedException.*WriteHistory"):
        hana.glue.update_table(DatabaseName=DATABASE, TableInput={"Name": lake.people.table})
    with pytest.raises(ClientError, match="AccessDeniedException.*WriteHistory"):
        create_group(hana, "nested", S3StorageConfig={"S3Uri": f"s3://features/{lake.people.directory}data"})


@pytest.mark.parametrize("catalog, is_disabled", [("Other", False), ("AwsDataCatalog", True)])
def test_a_new_group_cannot_take_the_table_name_of_another(lake, catalog, is_disabled):
    def create(table):
        lake.hana.sagemaker.create_feature_group(
            FeatureGroupName="a-first", RecordIdentifierFeatureName="id", EventTimeFeatureName="at", RoleArn=ROLE,
            FeatureDefinitions=[{"FeatureName": name, "FeatureType": "String"} for name in ("id", "at", "city")],
            OfflineStoreConfig={
                "S3StorageConfig": {"S3Uri": "s3://own"}, "DisableGlueTableCreation": is_disabled,
                "DataCatalogConfig": {"Catalog": catalog, "Database": DATABASE, "TableName": table}})

    for table in (lake.people.table, lake.people.table.upper()):
        with pytest.raises(ClientError, match="ResourceInUse.*another feature group has a table of this name"):
            create(table)
    create("unused")
    lake.admin.sagemaker.delete_feature_group(FeatureGroupName="a-first")


def test_a_group_cannot_be_among_granarys_own_objects(lake):
    for uri in ("s3://_granary/glue/databases", "s3://lake/root/_GRANARY", "s3://_granary_probe"):
        with pytest.raises(ClientError, match="ValidationException.*reserved"):
            create_group(lake.admin, "private", S3StorageConfig={"S3Uri": uri})


def assert_athena_cannot_write(user, location):
    output = {"OutputLocation": location}
    assert code(start, user.athena, "SELECT 1", ResultConfiguration=output) == "AccessDeniedException"
    user.refused_query(f"UNLOAD (SELECT 1 AS a) TO '{location}' WITH (format = 'PARQUET')")
    user.refused_query(f"CREATE TABLE written WITH (external_location = '{location}') AS SELECT 1 AS a")


def test_athena_has_only_the_callers_permissions_in_s3(lake):
    table = lake.bob.external_table("s3://files/table/", kind="", columns="id string, n int")
    assert lake.bob.query(f"SELECT id FROM {table}") == '"id"\n'
    for key, body in {"a": b"a\x011\n", "b": b"b\x012\n", "empty": b"", "k=v/c": b"c\x013\n", "d/e": b"e\n"}.items():
        lake.bob.s3.put_object(Bucket="files", Key=f"table/{key}", Body=body)
    for sql in (f"SELECT * FROM {table} WHERE n > 1 ORDER BY id", f"SELECT count(*) FROM {table}"):
        assert lake.bob.query(sql) == lake.admin.query(sql)
    lake.admin.s3.put_object(Bucket="files", Key="table/locked", Body=b"c\n")
    assert "s3:GetObject" in lake.bob.refused_query(f"SELECT * FROM {table}")
    assert_athena_cannot_write(lake.bob, "s3://files/locked/")


def test_statements_need_the_actions_of_glue(lake):
    assert code(start, lake.quinn.athena, "SELECT 1") == "AccessDeniedException"
    assert lake.quinn.query("SELECT 1 AS a", WorkGroup="q") == '"a"\n"1"\n'
    for sql, action in {
        "CREATE DATABASE d": "CreateDatabase",
        "DROP DATABASE d": "DeleteDatabase",
        "CREATE TABLE t AS SELECT 1 AS a": "CreateTable",
        "CREATE EXTERNAL TABLE t (a int) LOCATION 's3://files/t/'": "CreateTable",
        "DROP TABLE t": "DeleteTable",
        "SHOW DATABASES": "GetDatabases",
        "SHOW TABLES": "GetTables",
        "DESCRIBE t": "GetTable",
    }.items():
        assert f"glue:{action} " in lake.quinn.refused_query(sql, WorkGroup="q")
    for call, arguments in (
        (lake.bob.glue.create_table, {"TableInput": {"Name": "`LOCKED`"}}),
        (lake.bob.glue.get_table, {"Name": "Locked"}),
        (lake.bob.glue.batch_delete_table, {"TablesToDelete": ["other", "locked"]}),
    ):
        assert code(call, DatabaseName="Default", **arguments) == "AccessDeniedException"
    assert code(lake.nobody.s3.delete_objects, Bucket="missing", Delete={"Objects": [{"Key": "a"}]}) == "AccessDenied"


def test_changes_are_audited(lake):
    before = len(lake.audit.read_text().splitlines())
    lake.bob.query("CREATE DATABASE audited")
    lake.bob.glue.create_table(DatabaseName="audited", TableInput={"Name": "t"})
    change(lake.admin.lakeformation.grant_permissions, ROLE, {"DatabaseName": "audited", "Name": "t"}, ["SELECT"])
    lake.bob.glue.batch_delete_table(DatabaseName="audited", TablesToDelete=["t", "missing"])
    entries = [json.loads(line) for line in lake.audit.read_text().splitlines()[before:]]
    assert [(entry["principal"], entry["action"], entry["outcome"]) for entry in entries] == [
        ("bob", "glue:CreateDatabase", "ok"),
        ("bob", "glue:CreateTable", "ok"),
        ("admin", "lakeformation:GrantPermissions", "ok"),
        ("bob", "glue:BatchDeleteTable", "ok"),
        ("bob", "glue:BatchDeleteTable", "failed"),
    ]
    assert "table/audited/t" in entries[1]["resource"] and ROLE in str(entries[2]["details"])


def test_executions_are_private(all_permitted):
    alice, bob, token = all_permitted.alice.athena, all_permitted.bob.athena, uuid.uuid4().hex
    execution, again, other = (start(athena, "SELECT 1", ClientRequestToken=token) for athena in (alice, alice, bob))
    assert execution == again != other
    ended(alice, execution)
    for athena in (alice, all_permitted.admin.athena):
        assert athena.get_query_results(QueryExecutionId=execution)["ResultSet"]["Rows"]
        assert execution in athena.list_query_executions()["QueryExecutionIds"]
    for call in (bob.get_query_execution, bob.get_query_results, bob.stop_query_execution):
        assert code(call, QueryExecutionId=execution) == "InvalidRequestException"
    assert bob.batch_get_query_execution(QueryExecutionIds=[execution])["QueryExecutions"] == []
    assert execution not in bob.list_query_executions()["QueryExecutionIds"]


@pytest.mark.parametrize("fixture", ["all_permitted", "lake"])
def test_results_are_private(request, fixture):
    lake = request.getfixturevalue(fixture)
    alice, bob, select = lake.alice, lake.bob, "SELECT 'mine' AS id"
    unload = f"UNLOAD ({select}) TO 's3://private/unloaded/' WITH (format = 'PARQUET')"
    for sql in (select, "SHOW DATABASES", f"CREATE TABLE default.mine AS {select}", unload):
        ended(alice.athena, start(alice.athena, sql, ResultConfiguration={"OutputLocation": "s3://private/"}))
    keys = alice.keys("private")
    assert len(keys) == 6 and lake.admin.keys("private") == keys
    assert bob.keys("private") == bob.keys("private", Delimiter="/") == []
    for key in keys:
        for call in (bob.s3.get_object, bob.s3.put_object, bob.s3.delete_object, bob.s3.create_multipart_upload):
            assert code(call, Bucket="private", Key=key) == "AccessDenied"
        assert code(bob.s3.copy_object, Bucket="files", Key="copy", CopySource=f"private/{key}") == "AccessDenied"
    for table in ("default.mine", bob.external_table("s3://private/unloaded"), texts := bob.external_table("s3://private", "")):
        # A table of texts reads the subdirectories too, which have Parquet files.
        for key in [key for key in keys if "/" in key and table == texts]:
            alice.s3.delete_object(Bucket="private", Key=key)
        assert "mine" in alice.query(f"SELECT * FROM {table}")
        assert "somebody else's query" in bob.refused_query(f"SELECT * FROM {table}")
    shared = {"Bucket": "files", "Key": f"{uuid.uuid4()}.csv"}
    alice.s3.copy_object(CopySource=f"private/{keys[0]}", **shared)
    assert b"mine" in bob.s3.get_object(**shared)["Body"].read()


def test_uploads_are_private(all_permitted):
    alice, bob, upload = all_permitted.alice.s3, all_permitted.bob.s3, {"Bucket": "files", "Key": "large"}
    upload["UploadId"] = alice.create_multipart_upload(**upload)["UploadId"]
    parts = {"Parts": [{"PartNumber": 1, "ETag": alice.upload_part(PartNumber=1, Body=b"a", **upload)["ETag"]}]}
    assert code(bob.upload_part, PartNumber=1, Body=b"b", **upload) == "NoSuchUpload"
    assert code(bob.complete_multipart_upload, MultipartUpload=parts, **upload) == "NoSuchUpload"
    assert code(bob.abort_multipart_upload, **upload) == "NoSuchUpload"
    alice.complete_multipart_upload(MultipartUpload=parts, **upload)


def test_awswrangler_reads_through_a_temporary_table(lake, monkeypatch):
    monkeypatch.setenv("AWS_ENDPOINT_URL", lake.server.endpoint)
    session = boto3.Session(lake.alice.key, lake.alice.secret, region_name="us-east-1")
    frame = awswrangler.athena.read_sql_query(
        f"SELECT * FROM {lake.people.table}", DATABASE, s3_output="s3://wrangled/", boto3_session=session)
    assert list(frame["city"]) == ["Oslo"] and "salary" not in frame


def test_grants_of_lake_formation_apply_to_principals(lake):
    assert lake.nobody.sts.get_caller_identity()["Arn"] == "arn:aws:sts::000000000000:assumed-role/nobody/caller"
    formation, table = lake.admin.lakeformation, {"DatabaseName": DATABASE, "Name": lake.people.table}

    def reads(name):
        athena = getattr(lake, name).athena
        return ended(athena, start(athena, f"SELECT id FROM {lake.people.table}"))["Status"]["State"] == "SUCCEEDED"

    assert code(change, lake.hana.lakeformation.grant_permissions, ROLE, table, ["ALL"]) == "AccessDeniedException"
    change(formation.revoke_permissions, EVERYBODY, table, ["ALL"])
    for grantee, readers in {
        "user/alice": ["alice"], "role/alice": ["alice"], "role/hr": ["hana"], "role/granary": ["alice", "hana"],
        "user/hr": [], "user/bob": [],
    }.items():
        change(formation.grant_permissions, f"arn:aws:iam::000000000000:{grantee}", table, ["SELECT"])
        assert list(filter(reads, ("alice", "bob", "hana"))) == readers, grantee
        change(formation.revoke_permissions, f"arn:aws:iam::000000000000:{grantee}", table, ["SELECT"])
    change(formation.grant_permissions, EVERYBODY, table, ["ALL"])


def test_statistics_are_shown_only_to_those_who_may_read_the_feature(tmp_path):
    policy = """
        permit (principal, action in [Action::"ReadMetrics", Action::"Athena", Action::"Glue", Action::"S3"], resource);
        permit (principal == User::"hana", action in Action::"Read", resource);
        permit (principal == User::"alice", action in [Action::"ReadHistory", Action::"RunQuery"], resource);
        forbid (principal == User::"alice", action, resource == Feature::"people/Salary");"""
    with serving(tmp_path, {"compactor.statistics_interval": "200ms", "node.served_sample_percent": 100}) as lake:
        admin, name = lake.admin, {"feature_group": "people"}
        create_group(admin, "people")
        admin.granary("feature-group", "expect", "people", "Salary <= 100", "city is not null")
        admin.granary("get", "people", "1")
        admin.granary("access", "put", "offline", "-", text=policy)
        assert admin.grpc("WaitForOffline", {})[0].caught_up

        def in_metrics(user):
            client = Client(lake.server.port, Identity(key=(user.key, user.secret)))
            with client.channel:
                text = client.http("GET", "/metrics")[1]
            return set(re.findall(r'feature="(\w+)"|^(granary_data_quality_findings)', text, re.M))

        wait_until(lambda: ("Salary", "") in in_metrics(lake.hana), 60, "the expectations in the metrics")
        assert [{feature for feature, _ in in_metrics(user)} for user in (lake.alice, lake.bob)] == [{"city"}, {""}]
        [whole], [restricted] = (user.grpc("Profile", name) for user in (lake.hana, lake.alice))
        assert SALARY in str(whole) and " served {" in str(whole) and "Oslo" in str(restricted)
        assert not re.search(f"{SALARY}|Salary| served", str(restricted))
        assert SALARY in str(lake.hana.sql('SELECT * FROM "people$statistics"'))
        assert not re.search(f"{SALARY}|Salary", str(lake.alice.sql('SELECT * FROM "people$statistics"')))
        denied(lake.bob.grpc, "Profile", name)
        denied(lake.bob.sql, 'SELECT * FROM "people$statistics"')
        [stored] = lake.server.data_dir.glob("offline/_granary/statistics/*/profile")
        key = str(stored.relative_to(lake.server.data_dir / "offline" / "_granary"))
        for user in (lake.bob, admin):
            assert code(user.s3.get_object, Bucket="_granary", Key=key)
            assert code(user.s3.copy_object, Bucket="files", Key="copy", CopySource=f"_granary/{key}")
        assert "FAILED" in str(ended(lake.bob.athena, start(
            lake.bob.athena, "CREATE EXTERNAL TABLE default.s (line string) LOCATION 's3://_granary/statistics/'")))
