"""No two objects of one kind have names that differ only in case, or that SQL and Glue would take for the same."""

import concurrent.futures

import pytest
from botocore.exceptions import ClientError

from athena_queries import failure, run
from secured import Cluster, create_people, definition, granary
from servers import wait_until
from users import create_users

JOIN = {"spine_sql": "SELECT 1 AS id, now() AS cut", "cut_off_column": "cut",
        "joins": [{"feature_group": "Risk", "spine_key_column": "id"}]}


@pytest.fixture(scope="module")
def admin(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("names"), ["dev"]) as cluster:
        admin = cluster.start(cluster.authentication).router.client(cluster.admin)
        create_people(admin, "Risk", team="a")
        assert admin.call("WaitForOffline")["caught_up"]
        yield admin


def refusal(call, *arguments, **more):
    with pytest.raises(ClientError) as refused:
        call(*arguments, **more)
    return refused.value.response["Error"]["Code"]


def with_table(name, table, database="shop", **offline):
    entry = {"catalog": "AwsDataCatalog", "database": database, "table": table} | offline.pop("entry", {})
    return definition(name) | {"offline": {"data_catalog": entry, **offline}}


def test_a_group_in_another_case_is_refused_by_every_client(admin):
    status, message = admin.outcome("CreateFeatureGroup", **definition("risk"))
    assert status == "ALREADY_EXISTS" and '"Risk"' in message and "case" in message
    assert refusal(create_users, admin.aws("sagemaker"), "RISK", offline=False) == "ResourceInUse"
    assert "only in case" in admin.granary("feature-group", "create", "rIsk", "--record-identifier=id", "--event-time=at",
                                           "--feature=id:String", "--feature=at:String", code=5)
    for spelling in ("Risk", "risk", "RISK"):
        assert "Lisbon" in admin.granary("sql", f"SELECT city FROM {spelling}")


def test_the_name_of_a_deleted_group_is_free_in_any_case(admin):
    create_people(admin, "Spare")
    admin.call("DeleteFeatureGroup", name="Spare")
    admin.call("CreateFeatureGroup", **definition("spare"))
    assert "Lisbon" not in admin.granary("sql", "--wait", 'SELECT city FROM spare')


CREATORS = {
    "group": lambda name: ("CreateFeatureGroup", definition(name)),
    "table": lambda name: ("CreateFeatureGroup", with_table(f"of-{name.encode().hex()}", name)),
    "service": lambda name: ("CreateFeatureService", {"name": name, "selections": [{"feature_group": "Risk"}]}),
    "policy": lambda name: ("PutPolicy", {"name": name, "text": 'permit (principal == User::"a", action, resource);'}),
    "training set": lambda name: ("PointInTimeJoin", {**JOIN, "save": {"name": name}}),
    "feature": lambda name: ("UpdateFeatureGroup", {
        "name": "Risk", "additions": {"features": [{"name": name, "type": "FEATURE_TYPE_STRING"}]}}),
    "tag": lambda name: ("UpdateTags", {"feature_group": "Risk", "set": {name: "1"}}),
    "parameter": lambda name: ("UpdateFeatureMetadata", {
        "feature_group": "Risk", "feature": "city", "set_parameters": {name: "1"}}),
}


@pytest.mark.parametrize("kind", CREATORS)
def test_one_of_several_concurrent_creators_wins(admin, kind):
    def create(name):
        method, request = CREATORS[kind](name)
        list(admin.stream(method, [request]))

    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        errors = [call.exception() for call in [pool.submit(create, name) for name in ("race", "Race", "RACE", "raCe")]]
    refused = [error.code().name for error in errors if error]
    assert len(refused) == 3 and set(refused) <= {"ALREADY_EXISTS", "INVALID_ARGUMENT"}, errors


def test_groups_never_share_a_table(admin):
    table = lambda name: admin.call("DescribeFeatureGroup", name=name)["offline"]["data_catalog"]["table"]
    with concurrent.futures.ThreadPoolExecutor(2) as pool:
        list(pool.map(lambda name: admin.call("CreateFeatureGroup", **definition(name)), ["a-b", "a_b"]))
    assert table("a-b") != table("a_b")

    admin.call("CreateFeatureGroup", **with_table("orders", "orders"))
    for other in (with_table("b", "orders", "SHOP"), with_table("b", "orders", entry={"catalog": "other"}),
                  with_table("b", "ORDERS", disable_glue_table_creation=True)):
        assert admin.status("CreateFeatureGroup", **other) == "ALREADY_EXISTS", other
    for hidden in (with_table("b", "orders$history"), with_table("b", "orders@v1"), with_table("b", "risk", "Feature_Groups")):
        assert admin.status("CreateFeatureGroup", **hidden) == "INVALID_ARGUMENT", hidden


def test_glue_and_s3_refuse_names_in_another_case(admin):
    glue, s3 = admin.aws("glue"), admin.aws("s3")
    table = lambda name, *columns: {"DatabaseName": "mart", "TableInput": {"Name": name, "StorageDescriptor": {
        "Location": "s3://files/a/", "Columns": [{"Name": column, "Type": "string"} for column in columns]}}}
    glue.create_database(DatabaseInput={"Name": "mart"})
    glue.create_table(**table("sales", "id"))
    assert refusal(glue.create_database, DatabaseInput={"Name": "Mart"}) == "AlreadyExistsException"
    assert refusal(glue.create_table, **table("Sales", "id")) == "AlreadyExistsException"
    assert refusal(glue.create_table, **table("other", "id", "ID")) == "InvalidInputException"
    assert refusal(glue.update_table, **table("sales", "id", "ID")) == "InvalidInputException"
    assert refusal(s3.create_bucket, Bucket="Files") == "InvalidBucketName"


def test_a_group_does_not_capture_a_name_in_with(admin):
    for defined, used in [("Risk", '"Risk"'), ('"Risk"', "Risk")]:
        code, message = admin.outcome("Sql", sql=f"WITH {defined} AS (SELECT 0 AS id) SELECT id FROM (SELECT id FROM {used})")
        assert code == "INVALID_ARGUMENT" and "differs only in case" in message
    shadowing = 'WITH risk AS (SELECT id + 1 AS id FROM "Risk") SELECT id FROM RISK'
    assert '{"id":2}' in admin.granary("sql", shadowing, "--output=json")


def test_a_group_does_not_capture_the_table_of_a_user(admin):
    athena, s3 = admin.aws("athena"), admin.aws("s3")
    run(athena, s3, "CREATE EXTERNAL TABLE default.cities (city string) STORED AS PARQUET LOCATION 's3://files/cities/'")
    admin.call("CreateFeatureGroup", **with_table("cities", "Cities", "default"))
    wait_until(lambda: "cities" in admin.granary("sql", "SHOW TABLES"), 30, "the query service knows the group")
    assert "AMBIGUOUS_NAME" in failure(athena, "SELECT city FROM default.cities")
    run(athena, s3, "DROP TABLE default.cities")
    assert run(athena, s3, "SELECT count(*) AS n FROM default.cities").split() == ['"n"', '"0"']


def test_principals_in_another_case_are_refused_at_the_start(tmp_path):
    (tmp_path / "keys").write_text(f"KEY1 {'a' * 32} alice\nKEY2 {'b' * 32} Alice\n")
    assert "only in case" in granary("router", "--seeds=127.0.0.1:1", f"--set=auth.access_keys=file:{tmp_path}/keys", code=2)
