"""Lake Formation by boto3: who may query which table, and which places are registered."""

import time

import pytest

from athena_queries import failure, run
from glue_tables import EVERYBODY, change, table_input
from users import ROLE, code, create_users

CALLERS = "arn:aws:iam::000000000000:role/granary"
OTHERS = "arn:aws:iam::000000000000:role/analysts"
PERMISSIONS = ["SELECT", "INSERT", "DELETE", "DESCRIBE", "ALTER"]  # what SDK 3 grants


@pytest.fixture(scope="module")
def formation(server):
    return server.client("lakeformation")


@pytest.fixture(scope="module")
def glue(server):
    return server.client("glue")


@pytest.fixture
def table(server, name):
    """The table of a new feature group, as Glue's calls name it, and its location."""
    control = server.client("sagemaker")
    create_users(control, name)
    offline = control.describe_feature_group(FeatureGroupName=name)["OfflineStoreConfig"]
    catalog = offline["DataCatalogConfig"]
    return {"DatabaseName": catalog["Database"], "Name": catalog["TableName"]}, offline["S3StorageConfig"]["ResolvedOutputS3Uri"]


def listed(formation, table, **more):
    answer = formation.list_permissions(Resource={"Table": table}, **more)["PrincipalResourcePermissions"]
    assert all(entry["Resource"]["Table"] == {"CatalogId": "000000000000", **table} for entry in answer)
    return {entry["Principal"]["DataLakePrincipalIdentifier"]: set(entry["Permissions"]) for entry in answer}


def names(glue, table):
    pages = glue.get_paginator("get_tables").paginate(DatabaseName=table["DatabaseName"])
    return [found["Name"] for page in pages for found in page["TableList"]]


def test_a_revocation_closes_every_way_to_the_history(server, formation, table, name):
    table, location = table
    bucket, prefix = location.removeprefix("s3://").split("/", 1)
    sql = lambda: server.run("sql", f'SELECT count(*) FROM "{name}"')
    change(formation.revoke_permissions, EVERYBODY, table, ["ALL"])
    assert sql().returncode == 6 and "Lake Formation" in sql().stderr
    assert code(server.client("s3").get_object, Bucket=bucket, Key=f"{prefix}/_delta_log/{0:020}.json") == "AccessDenied"
    change(formation.grant_permissions, CALLERS, table, ["SELECT"])
    assert sql().returncode == 0


def test_a_table_is_open_until_that_is_revoked(server, formation, glue, table):
    table, _ = table
    athena, s3 = server.client("athena"), server.client("s3")
    count = f'SELECT count(*) AS n FROM "{table["Name"]}"'
    assert listed(formation, table) == {EVERYBODY: {"ALL"}}
    assert run(athena, s3, count) == '"n"\n"0"\n'

    change(formation.revoke_permissions, EVERYBODY, table, ["ALL"])
    change(formation.grant_permissions, OTHERS, table, PERMISSIONS)
    assert listed(formation, table) == {OTHERS: set(PERMISSIONS)}
    for sql in (count, f'SELECT 1 FROM (SELECT * FROM "{table["Name"].upper()}")', f"CREATE TABLE copied AS {count}",
                f"EXPLAIN {count}", f'DESCRIBE {table["Name"]}'):
        reason = failure(athena, sql)
        assert reason.startswith("PERMISSION_DENIED: Insufficient Lake Formation permission(s)"), (sql, reason)
    assert code(glue.get_table, DatabaseName=table["DatabaseName"], Name=table["Name"]) == "AccessDeniedException"
    assert table["Name"] not in names(glue, table)
    assert table["Name"] not in run(athena, s3, "SHOW TABLES")
    assert f'"{table["Name"]}"' not in run(athena, s3, "SELECT table_name FROM information_schema.tables")

    # To see what a table is, and to read it, are two things.
    change(formation.grant_permissions, CALLERS, table, ["DESCRIBE"])
    assert table["Name"] in names(glue, table)
    assert "Required Select" in failure(athena, count)
    change(formation.grant_permissions, CALLERS, table, ["SELECT"], PermissionsWithGrantOption=["SELECT"])
    assert listed(formation, table) == {CALLERS: {"SELECT", "DESCRIBE"}, OTHERS: set(PERMISSIONS)}
    assert run(athena, s3, count) == '"n"\n"0"\n'

    change(formation.revoke_permissions, CALLERS, table, ["SELECT"])
    assert "Required Select" in failure(athena, count)
    change(formation.grant_permissions, EVERYBODY, table, ["ALL"])
    assert run(athena, s3, count) == '"n"\n"0"\n'


def test_administrators_see_every_table_and_read_none_for_it(server, formation, glue, table):
    table, _ = table
    change(formation.revoke_permissions, EVERYBODY, table, ["ALL"])
    before = formation.get_data_lake_settings()["DataLakeSettings"]
    assert before["DataLakeAdmins"] == [] and before["CreateTableDefaultPermissions"][0]["Permissions"] == ["ALL"]
    assert table["Name"] not in names(glue, table)
    formation.put_data_lake_settings(DataLakeSettings={**before, "DataLakeAdmins": [{"DataLakePrincipalIdentifier": CALLERS}]})
    try:
        assert table["Name"] in names(glue, table)
        assert "PERMISSION_DENIED" in failure(server.client("athena"), f'SELECT * FROM "{table["Name"]}"')
    finally:
        formation.put_data_lake_settings(DataLakeSettings=before)
    assert formation.get_data_lake_settings()["DataLakeSettings"] == before


def test_a_recreated_table_has_no_old_permissions(server, formation, glue, name):
    table = {"DatabaseName": "default", "Name": name.lower()}
    glue.create_table(DatabaseName="default", TableInput=table_input(table["Name"]))
    change(formation.revoke_permissions, EVERYBODY, table, ["ALL"])
    change(formation.grant_permissions, CALLERS, table, ["ALTER"])
    assert code(glue.delete_table, **table) == "AccessDeniedException"
    assert "Required Drop" in failure(server.client("athena"), f"DROP TABLE `{table['Name']}`", database="default")
    change(formation.grant_permissions, CALLERS, table, ["DROP"])
    glue.delete_table(**table)
    assert code(listed, formation, table) == "EntityNotFoundException"
    glue.create_table(DatabaseName="default", TableInput=table_input(table["Name"]))
    assert listed(formation, table) == {EVERYBODY: {"ALL"}}
    glue.delete_table(**table)


def test_permissions_are_listed_in_pages(formation, table):
    table, _ = table
    change(formation.grant_permissions, OTHERS, table, ["ALL"])
    assert listed(formation, table) == {EVERYBODY: {"ALL"}, OTHERS: {"ALL", "DROP", *PERMISSIONS}}
    assert listed(formation, table, Principal={"DataLakePrincipalIdentifier": OTHERS}).keys() == {OTHERS}
    found, token = [], {}
    while True:
        page = formation.list_permissions(MaxResults=1, ResourceType="TABLE", **token)
        found += [entry for entry in page["PrincipalResourcePermissions"] if entry["Resource"]["Table"]["Name"] == table["Name"]]
        if "NextToken" not in page:
            break
        token = {"NextToken": page["NextToken"]}
    assert [entry["Principal"]["DataLakePrincipalIdentifier"] for entry in found] == [EVERYBODY, OTHERS]
    change(formation.revoke_permissions, OTHERS, table, ["ALL"])
    assert listed(formation, table) == {EVERYBODY: {"ALL"}}


def test_a_place_is_registered_once(formation, glue, table):
    table, location = table
    registered = lambda: glue.get_table(DatabaseName=table["DatabaseName"], Name=table["Name"])["Table"]["IsRegisteredWithLakeFormation"]
    arn = location.replace("s3://", "arn:aws:s3:::")
    assert code(formation.describe_resource, ResourceArn=arn) == "EntityNotFoundException"
    assert not registered()
    # The role that the feature group has.
    formation.register_resource(ResourceArn=arn, RoleArn=ROLE, WithFederation=True)
    assert code(formation.register_resource, ResourceArn=f"{arn}/", UseServiceLinkedRole=True) == "AlreadyExistsException"
    info = formation.describe_resource(ResourceArn=arn)["ResourceInfo"]
    assert (info["ResourceArn"], info["RoleArn"], info["WithFederation"]) == (arn, ROLE, True)
    assert abs(info["LastModified"].timestamp() - time.time()) < 300
    assert registered()
    formation.update_resource(ResourceArn=arn, RoleArn=CALLERS)
    condition = {"Field": "RESOURCE_ARN", "ComparisonOperator": "BEGINS_WITH", "StringValueList": [arn]}
    found = formation.list_resources(FilterConditionList=[condition])["ResourceInfoList"]
    assert [(info["ResourceArn"], info["RoleArn"]) for info in found] == [(arn, CALLERS)]
    formation.deregister_resource(ResourceArn=arn)
    assert not registered()
    assert code(formation.deregister_resource, ResourceArn=arn) == "EntityNotFoundException"


def test_what_is_wrong_is_refused_and_changes_nothing(formation, table):
    table, location = table
    arn = location.replace("s3://", "arn:aws:s3:::")
    places = formation.list_resources()["ResourceInfoList"]
    for request, expected in [
        ({"ResourceArn": arn, "RoleArn": "arn:aws:iam::000000000000:role/non-existent-role"}, "EntityNotFoundException"),
        ({"ResourceArn": arn}, "InvalidInputException"),
        ({"ResourceArn": location, "UseServiceLinkedRole": True}, "InvalidInputException"),
        ({"ResourceArn": "arn:aws:s3:::../x", "UseServiceLinkedRole": True}, "InvalidInputException"),
        ({"ResourceArn": arn, "UseServiceLinkedRole": True, "WithPrivilegedAccess": True}, "InvalidInputException"),
    ]:
        assert code(formation.register_resource, **request) == expected, request
    assert formation.list_resources()["ResourceInfoList"] == places

    grant, revoke = formation.grant_permissions, formation.revoke_permissions
    for call, principal, resource, permissions, expected in [
        (grant, "somebody", {"Table": table}, ["SELECT"], "InvalidInputException"),
        (grant, "arn:aws:iam::1:role/x", {"Table": table}, ["SELECT"], "InvalidInputException"),
        (grant, CALLERS, {"Table": table}, ["CREATE_TABLE"], "InvalidInputException"),
        (grant, CALLERS, {"Table": table}, [], "InvalidInputException"),
        (grant, CALLERS, {"Database": {"Name": "default"}}, ["DESCRIBE"], "InvalidInputException"),
        (grant, CALLERS, {"Table": {"DatabaseName": "default", "TableWildcard": {}}}, ["SELECT"], "InvalidInputException"),
        (grant, CALLERS, {"TableWithColumns": {**table, "ColumnNames": ["trips"]}}, ["SELECT"], "InvalidInputException"),
        (grant, CALLERS, {"Table": {**table, "Name": "nowhere"}}, ["SELECT"], "EntityNotFoundException"),
        (grant, CALLERS, {"Table": {**table, "CatalogId": "123456789012"}}, ["SELECT"], "EntityNotFoundException"),
        (revoke, CALLERS, {"Table": table}, ["SELECT"], "InvalidInputException"),
        (revoke, EVERYBODY, {"Table": table}, ["SELECT"], "InvalidInputException"),
    ]:
        refused = code(call, Principal={"DataLakePrincipalIdentifier": principal}, Resource=resource, Permissions=permissions)
        assert refused == expected, (principal, resource, permissions)
    assert listed(formation, table) == {EVERYBODY: {"ALL"}}
    assert code(formation.list_lf_tags) == "UnknownOperationException"
