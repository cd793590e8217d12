"""Feature views and expressions on each API, and that they are no way around a hidden feature or a closed group."""

import json
import re
import time

import pytest
from botocore.exceptions import ClientError

from secured import SALARY, Cluster, definition, person
from servers import wait_until

EVERYTHING = "permit (principal, action, resource);"
VIEW = "CREATE FEATURE VIEW {} AS SELECT city, {} FROM users GROUP BY city;"
DEFINITIONS = VIEW.format("cities", """sum(trips) OVER last ('1h') AS trips, max(salary) OVER last ('1h') AS top,
    sum(trips) FILTER (WHERE salary > 100) OVER last ('1h') AS rich""") + """
    CREATE FEATURE SERVICE travel (more Integral) AS SELECT cities.trips_1h + request.more AS trips;
    CREATE FEATURE SERVICE pay (more Integral) AS SELECT cities.top_1h + request.more AS top;
    CREATE FEATURE VIEW journeys EVERY '7d' AS SELECT city, max(trips) AS top FROM users GROUP BY city;
    CREATE FEATURE VIEW wages EVERY '7d' AS SELECT city, max(salary) AS top FROM users GROUP BY city;
    CREATE FEATURE VIEW copied EVERY '7d' KEY (city) AS SELECT city, wages.top FROM wages;
    CREATE FEATURE SERVICE weekly (more Integral) AS SELECT copied.top * request.more AS top"""
TRIPS = "1234567"
SPINE = "SELECT 'Lisbon' AS city, now() AS cut, 1 AS more"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("views"), ["dev"]) as cluster:
        alice = cluster.add_key("alice")
        cluster.start(cluster.authentication)
        cluster.root, cluster.alice = (cluster.router.client(who) for who in (cluster.admin, alice))
        cluster.root.call("CreateFeatureGroup", **definition("users"))
        cluster.root.call("PutRecord", **person("users", trips=TRIPS, at=time.strftime("%FT%TZ", time.gmtime())))
        cluster.root.call("PutRecord", **person("users", id=2, trips=TRIPS))
        cluster.root.granary("define", DEFINITIONS)
        yield cluster


def forbid(cluster, resource):
    statement = f'@id("closed") forbid (principal, action, resource == {resource});'
    cluster.root.call("PutPolicy", name="test", text=EVERYTHING + statement)


def sagemaker(client, view="cities", **options):
    try:
        read = client.aws("sagemaker-featurestore-runtime").get_record
        return json.dumps(read(FeatureGroupName=view, RecordIdentifierValueAsString="Lisbon", **options)["Record"])
    except ClientError as error:
        return str(error)


def feature_reads(client, feature, view="cities"):
    """The response or the error of each API."""
    names = {"feature_group": view, "feature_names": [feature]}
    feast = {"features": [f"{view}:{feature}"], "entities": {"city": ["Lisbon"]}}
    return [
        sagemaker(client, view, FeatureNames=[feature]),
        client.outcome("GetRecord", record_identifier="Lisbon", **names)[1],
        client.outcome("BatchGetRecord", keys=[{"record_identifiers": ["Lisbon"], **names}])[1],
        client.outcome("GetFeatures", keys=[{"record_identifiers": ["Lisbon"]}], selections=[names])[1],
        client.http("POST", "/get-online-features", feast)[1],
        client.granary("sql", f"SELECT {view}.{feature} FROM {view}", code=None),
        client.granary("training-set", "--spine", SPINE, "--cut-off=cut", f"--with={view}:{feature}", code=None),
    ]


def service_reads(client, service):
    feast = {"feature_service": service, "entities": {"city": ["Lisbon"], "more": [1]}}
    return [
        client.http("POST", "/get-online-features", feast)[1],
        client.granary("get-features", "--service", service, "city=Lisbon", "--input=more=1", code=None),
        client.granary("training-set", "--spine", SPINE, "--cut-off=cut", "--service", service, code=None),
    ]


def assert_all_have(texts, wanted):
    assert [text for text in texts if not re.search(wanted, text)] == []


def test_a_hidden_feature_hides_what_is_computed_from_it(cluster):
    alice = cluster.alice
    forbid(cluster, 'Feature::"users/salary"')
    assert_all_have(feature_reads(alice, "trips_1h"), TRIPS)
    assert_all_have(service_reads(alice, "travel"), "1234568")
    assert_all_have(feature_reads(cluster.root, "top_1h"), SALARY)
    refusals = feature_reads(alice, "top_1h") + feature_reads(alice, "rich_1h") + service_reads(alice, "pay")
    assert_all_have(refusals, "not authorized.*closed|No field named")
    for whole in (sagemaker(alice), alice.granary("sql", "SELECT * FROM cities")):
        assert TRIPS in whole and "top_1h" not in whole and "rich_1h" not in whole
    assert alice.status("VerifyFeatureView", name="cities") == "PERMISSION_DENIED"
    assert alice.status("Define", sql=VIEW.format("own", "last(salary) OVER last ('1h') AS x")) == "PERMISSION_DENIED"
    assert alice.status("Define", sql=VIEW.format("own", "last(trips) OVER last ('1h') AS x")) == "OK"


@pytest.mark.parametrize("resource", ['FeatureGroup::"users"', 'FeatureGroup::"cities"', 'Feature::"users/city"'])
def test_a_closed_source_or_a_hidden_key_closes_the_view(cluster, resource):
    forbid(cluster, resource)
    assert_all_have(feature_reads(cluster.alice, "trips_1h") + service_reads(cluster.alice, "travel"), "not authorized")


def test_a_scheduled_view_is_no_way_around_a_hidden_feature(cluster):
    def reads(client):
        tables = ['"copied@1"', '"copied$raw"', "latest(copied)", "events(wages)"]
        return [
            *feature_reads(client, "top", "copied"), *service_reads(client, "weekly"),
            *(client.granary("sql", f"SELECT * FROM {table}", code=None) for table in tables),
            *(client.outcome(method, feature_group="wages@1")[1] for method in ("ScanRecords", "Profile")),
            client.http("GET", "/-/console/groups/wages/record?id=Lisbon")[1],
        ]

    forbid(cluster, 'Feature::"users/salary"')
    assert_all_have(feature_reads(cluster.alice, "top", "journeys"), TRIPS)
    assert_all_have(reads(cluster.root), SALARY)
    refusals = reads(cluster.alice)
    assert_all_have(refusals, "not authorized")
    assert SALARY not in str(refusals)


@pytest.mark.parametrize("resource", ['FeatureGroup::"users"', 'FeatureGroup::"wages"', 'Feature::"wages/top"', 'FeatureGroup::"copied"'])
def test_a_scheduled_view_needs_the_permission_on_all_its_inputs(cluster, resource):
    forbid(cluster, resource)
    assert_all_have(feature_reads(cluster.alice, "top", "copied"), "not authorized")


def test_a_view_of_a_hidden_feature_is_protected_like_that_feature(cluster):
    forbid(cluster, 'Feature::"users/salary"')
    alice, hour = cluster.alice, {"ttl": {"ttl": {"unit": "TTL_UNIT_HOURS", "value": 1}}}
    refusals = [alice.outcome("UpdateFeatureGroup", name="copied", online=hour)[1],
                alice.outcome("Purge", feature_group="copied", records=["Lisbon"])[1],
                *(alice.outcome("DeleteFeatureGroup", name=view)[1] for view in ("copied", "cities")),
                alice.granary("define", VIEW.format("cities", "max(trips) OVER last ('1h') AS top").replace("CREATE", "CREATE OR REPLACE"), code=None)]
    assert_all_have(refusals, "WriteFeature")
    alice.granary("define", VIEW.format("removable", "max(trips) OVER last ('1h') AS top"))
    alice.call("DeleteFeatureGroup", name="removable")


def test_the_use_of_a_quota_does_not_show_the_size_of_a_hidden_value(cluster):
    root, now = cluster.root, time.strftime("%FT%TZ", time.gmtime())
    root.call("CreateFeatureGroup", **definition("homes"))
    for id in (1, 2):
        root.call("PutRecord", **person("homes", id=id, at=now, city="x" * 100 * id))
    root.granary("define", """CREATE FEATURE VIEW moves AS
        SELECT id, count(*) OVER last ('1h') AS n, last(city) OVER last ('1h') AS city FROM homes GROUP BY id""")
    forbid(cluster, 'Feature::"homes/city"')

    def bytes_of_read(group, id):
        name = f"{group}{id}"
        read = cluster.router.client(cluster.add_key(name)).call(
            "GetFeatures", keys=[{"record_identifiers": [str(id)]}], selections=[{"feature_group": group}])
        assert read["selections"][0]["statuses"] == ["ENTITY_STATUS_FOUND"]
        return wait_until(lambda: sum(root.samples(f'granary_usage_bytes_total{{name="{name}"')), 30, "the read is counted")

    for group in ("homes", "moves"):
        assert bytes_of_read(group, 1) == bytes_of_read(group, 2)


def test_a_read_at_another_cut_off_needs_the_right_to_the_history(cluster):
    statement = 'forbid (principal, action == Action::"ReadHistory", resource == FeatureGroup::"users");'
    cluster.root.call("PutPolicy", name="test", text=EVERYTHING + statement)
    read = ["get-features", "--service=travel", "city=Lisbon", "--input=more=1"]
    at = time.strftime("--at=%FT%TZ", time.gmtime(time.time() + 1))
    assert_all_have([cluster.alice.granary(*read), cluster.root.granary(*read, at)], "1234568")
    assert "ReadHistory" in cluster.alice.granary(*read, at, code=None)


def test_a_policy_about_a_view_holds_for_its_versions_and_conceals_which_exist(cluster):
    forbid(cluster, 'FeatureGroup::"cities"')
    for name, status in ("cities@1", "OK"), ("cities@9", "NOT_FOUND"):
        read = {"feature_group": name, "record_identifier": "Lisbon"}
        assert [it.status("GetRecord", **read) for it in (cluster.root, cluster.alice)] == [status, "PERMISSION_DENIED"]
        assert "not authorized" in cluster.alice.granary("sql", f'SELECT * FROM "{name}"', code=None)


def test_not_even_an_administrator_can_add_a_file_to_a_scheduled_view(cluster):
    root = cluster.root
    root.granary("define", VIEW.format("daily EVERY '1d'", "count(*) AS n"))
    offline = root.aws("sagemaker").describe_feature_group(FeatureGroupName="daily")["OfflineStoreConfig"]
    bucket, table = offline["S3StorageConfig"]["ResolvedOutputS3Uri"].removeprefix("s3://").split("/", 1)
    with pytest.raises(ClientError, match="S3 calls do not change"):
        root.aws("s3").put_object(Bucket=bucket, Key=f"{table}/part-1.parquet", Body=b"")
