"""Arrow Flight SQL with ADBC's driver, and training sets with ADBC and PyArrow's Flight client."""

import datetime
import decimal
import math

import grpc
import pyarrow as pa
import pytest
from adbc_driver_flightsql import dbapi
from pyarrow import flight

from flight_messages import FLIGHT, field, join_command, sql_command, training_set_command
from secured import SALARY, Cluster, create_people, person
from servers import wait_until

UTC = datetime.timezone.utc
QUERIES_MAX = 3
# Alice reads one group, without salaries.
POLICY = """
permit (principal, action == Action::"RunQuery", resource);
permit (principal == User::"alice", action == Action::"ReadHistory", resource == FeatureGroup::"users");
forbid (principal, action, resource is Feature) when { resource.name == "salary" };
"""
JOIN = {"cut_off_column": "cut", "joins": [{"feature_group": "users", "feature_names": ["trips"]}]}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("flight"), ["dev"]) as cluster:
        cluster.alice = cluster.add_key("alice")
        cluster.start(cluster.authentication | cluster.tls | {"query.max_in_flight": QUERIES_MAX})
        cluster.uri = f"grpc+tls://127.0.0.1:{cluster.query.port}"
        admin = cluster.query.client(cluster.admin)
        for name in ("users", "mergers"):
            create_people(admin, name)
        admin.call("PutPolicy", name="alice", text=POLICY)
        assert admin.call("WaitForOffline", timeout_ms=50_000)["caught_up"]
        admin.call("PutRecord", **person("users", at="2024-02-01T00:00:00Z", city="O'Porto?", trips=8))
        assert admin.call("WaitForOffline", timeout_ms=50_000)["caught_up"]
        yield cluster


def connect(cluster, identity):
    options = {"adbc.flight.sql.client_option.tls_root_certs": cluster.roots.read_text()}
    if identity.key:
        options |= dict(zip(["username", "password"], identity.key))
    elif identity.token:
        options["adbc.flight.sql.authorization_header"] = f"Bearer {identity.token}"
    return dbapi.connect(cluster.uri, db_kwargs=options, autocommit=True)


@pytest.fixture
def cursor(cluster):
    with connect(cluster, cluster.admin) as connection, connection.cursor() as cursor:
        yield cursor


def rows(cursor, sql, *parameters):
    cursor.execute(sql, parameters or None)
    return cursor.fetchall()


def flight_client(cluster, identity):
    client = flight.connect(cluster.uri, tls_root_certs=cluster.roots.read_bytes())
    return client, flight.FlightCallOptions(timeout=60, headers=[client.authenticate_basic_token(*identity.key)])


def exchange(cluster, identity, labels, **options):
    client, call = flight_client(cluster, identity)
    with client:
        writer, reader = client.do_exchange(flight.FlightDescriptor.for_command(training_set_command(**options)), call)
        with writer:
            writer.begin(labels.schema)
            writer.write_table(labels, max_chunksize=100_000)
            writer.done_writing()
            return reader.read_all()


@pytest.mark.parametrize("sql", [
    "SELECT * FROM users ORDER BY trips",
    "SELECT * FROM users WHERE false",
    "SELECT count(*), max(trips), 1, NULL FROM users",
    "SELECT id, id FROM users FOR VERSION AS OF 1",
    "SELECT trips FROM users UNION ALL SELECT 1.5 ORDER BY 1",
    "SELECT array_agg(city ORDER BY trips), [1, 2], named_struct('a', 1), MAP {'a': 1} FROM users",
    "SELECT arrow_cast(city, 'Dictionary(Int32, Utf8)') FROM users ORDER BY trips",
    'SELECT * FROM "users$history" WHERE version < 2',
    "DESCRIBE users",
    "EXPLAIN SELECT 1",
])
def test_rows_are_those_of_the_grpc_api(cluster, cursor, sql):
    messages = cluster.query.client(cluster.admin).raw("granary.v1.Query/Sql", [field(1, sql)])
    # A message has one field, whose stream begins with four bytes 0xff.
    streams = [message[message.index(b"\xff" * 4):] for message in messages]
    expected = pa.concat_tables(pa.ipc.open_stream(stream).read_all() for stream in streams)
    cursor.execute(sql)
    table = cursor.fetch_arrow_table()
    assert table.column_names == expected.column_names and table.schema.types == expected.schema.types
    # The order of a dictionary depends on which file is read first.
    decoded = lambda column: column.cast(column.type.value_type) if pa.types.is_dictionary(column.type) else column
    assert list(map(decoded, table.columns)) == list(map(decoded, expected.columns))
    assert cursor.adbc_execute_schema(sql) == table.schema


def test_a_large_result_arrives_in_order(cursor):
    cursor.execute("SELECT value, repeat('x', 3000) AS text FROM range(20000) ORDER BY value")
    table = cursor.fetch_arrow_table()
    assert table.nbytes > 48 << 20 and table["value"].to_pylist() == list(range(20_000))


def test_parameters_keep_their_values(cursor):
    values = (-1, -2**63, 0.1, -math.inf, True, None, "", "it's \\ ?'); --\n", b"\x00\xff", decimal.Decimal("-1.50"),
              datetime.date(2024, 2, 29), datetime.time(1, 2, 3, 4), datetime.datetime(2024, 1, 1, 1, 2, 3, 4),
              datetime.datetime(2024, 1, 1, tzinfo=UTC))
    assert rows(cursor, "SELECT " + ", ".join("?" * len(values)), *values) == [values]
    for city, trips in (("Lisbon", 7), ("O'Porto?", 8)):
        assert rows(cursor, "SELECT trips FROM users WHERE city = ? LIMIT ?", city, 5) == [(trips,)]
    assert rows(cursor, "SELECT $2-$1, count(*) FROM users FOR VERSION AS OF $2", -1, 1) == [(2, 1)]
    assert rows(cursor, "SELECT date_trunc(?, granary_event_time) FROM users LIMIT 1", "year")[0][0].year == 2024


def test_mistakes_are_refused_with_their_reason(cursor):
    for sql, parameters, reason in [
        ("SELECT * FROM user", (), "table 'user' not found"),
        ("SELECT 1 / (trips - 7) FROM users", (), "ivide by zero"),
        ("SELECT * FROM users FOR VERSION AS OF 99", (), "no such version"),
        ("SELECT ?", (), "expected=1 got=0"),
        ("SELECT ?", (1, 2), "expected=1 got=2"),
        ("SELECT ?", ([1],), "cannot have this type"),
        ("SELECT ?", ("x" * (2 << 20),), "at most"),
        ("DROP TABLE users", (), "not supported"),
    ]:
        with pytest.raises(Exception, match=reason):
            rows(cursor, sql, *parameters)
    with pytest.raises(dbapi.NotSupportedError, match="only runs queries"):
        cursor.adbc_ingest("users", pa.table({"id": [1]}), mode="append")


def tables_of(connection, **filters):
    [catalog] = connection.adbc_get_objects(**filters).read_all().to_pylist()
    assert catalog["catalog_name"] == "granary"
    return {(schema["db_schema_name"], table["table_name"]): [it["column_name"] for it in table["table_columns"]]
            for schema in catalog["catalog_db_schemas"] for table in schema["db_schema_tables"]}


def test_tables_and_properties_are_listed(cluster):
    with connect(cluster, cluster.admin) as connection, connection.cursor() as cursor:
        assert connection.adbc_get_info()["vendor_name"] == "Granary"
        assert connection.adbc_get_table_types() == ["TABLE"]
        assert list(tables_of(connection, db_schema_filter="feature%", table_name_filter="u_ers")) == [
            ("feature_groups", "users")]
        tables = tables_of(connection)
        assert ("feature_groups", "mergers") in tables
        for (schema, name), columns in tables.items():
            cursor.execute(f'SELECT * FROM granary."{schema}"."{name}"')
            result = cursor.fetch_arrow_table().schema
            assert result.names == columns and result == connection.adbc_get_table_schema(name, db_schema_filter=schema)


def test_callers_see_and_read_only_what_they_may(cluster):
    with connect(cluster, cluster.alice) as connection, connection.cursor() as cursor:
        assert "mergers" not in str(tables_of(connection)) and "salary" not in str(tables_of(connection))
        text = str(rows(cursor, "SELECT * FROM users"))
        assert "Lisbon" in text and SALARY not in text
        for sql, parameters in [("SELECT * FROM mergers", ()), ("SELECT id FROM users WHERE salary > ?", (1,))]:
            with pytest.raises(dbapi.Error, match="not authorized"):
                rows(cursor, sql, *parameters)
    (admin, as_admin), (alice, as_alice) = flight_client(cluster, cluster.admin), flight_client(cluster, cluster.alice)
    with admin, alice:
        statement = flight.FlightDescriptor.for_command(sql_command("CommandStatementQuery", "SELECT * FROM mergers"))
        [endpoint] = admin.get_flight_info(statement, as_admin).endpoints
        assert not endpoint.locations and admin.do_get(endpoint.ticket, as_admin).read_all().num_rows == 1
        with pytest.raises(flight.FlightUnauthorizedError):
            alice.do_get(endpoint.ticket, as_alice).read_all()


def test_keys_of_any_length_and_tokens_are_accepted_while_they_are_valid(cluster):
    with connect(cluster, cluster.issuer.identity("bob")) as connection, connection.cursor() as cursor:
        assert rows(cursor, "SELECT 1") == [(1,)]
    key = cluster.add_key("carol")
    assert len(":".join(key.key)) % 3, "its Base64 has padding, which ADBC leaves out"
    with pytest.raises(dbapi.Error, match="secret is wrong"):
        connect(cluster, type(key)(key=(key.key[0], cluster.admin.key[1])))
    with connect(cluster, key) as connection, connection.cursor() as cursor:
        assert rows(cursor, "SELECT 1") == [(1,)]
    client, call = flight_client(cluster, key)
    with client:
        assert client.list_actions(call)
        cluster.remove_key(key)
        with pytest.raises(flight.FlightUnauthenticatedError, match="key is unknown"):
            client.list_actions(call)


def test_queries_share_the_permits_and_end_with_their_callers(cluster, cursor):
    def running():
        return cluster.query.metric("granary_query_running_requests")

    wait_until(lambda: running() == 0, 30, "earlier queries end")
    endless = "SELECT max(a.value * b.value % 7) FROM range(1000000) a, range(1000000) b"
    client, ticket = cluster.query.client(cluster.admin), field(1, sql_command("CommandStatementQuery", endless))
    calls = [client.raw(f"{FLIGHT}/DoGet", [ticket]) for _ in range(QUERIES_MAX)]
    wait_until(lambda: running() == QUERIES_MAX, 30, "the queries run")
    assert client.status("Sql", sql="SELECT 1") == grpc.StatusCode.RESOURCE_EXHAUSTED.name
    with pytest.raises(dbapi.Error, match="too many concurrent queries"):
        rows(cursor, "SELECT 1")
    for call in calls:
        call.cancel()
    wait_until(lambda: running() == 0, 30, "the queries end")


def test_a_training_set_with_labels_from_sql_arrives_by_adbc(cluster, cursor):
    labels = "SELECT * FROM (VALUES (1, '2024-03-01T00:00:00Z'), (1, '2024-01-15T00:00:00Z'), (2, NULL)) AS t(id, cut)"
    client, call = flight_client(cluster, cluster.admin)
    with client:
        info = client.get_flight_info(flight.FlightDescriptor.for_command(join_command(spine_sql=labels, **JOIN)), call)
    cursor.adbc_read_partition(info.serialize())
    assert cursor.fetch_arrow_table()["trips"].to_pylist() == [8, 7, None]


def test_a_point_in_time_join_in_sql_takes_parameters(cursor):
    joined = "point_in_time_join((SELECT 1 AS id, ? AS cut), 'cut', feature_group('users', version => ?))"
    ((version,),) = rows(cursor, 'SELECT max(version) FROM "users$history"')
    assert rows(cursor, f"SELECT trips FROM {joined}", "2024-01-15T00:00:00Z", version) == [(7,)]


def test_features_are_joined_to_the_labels_of_an_exchange(cluster):
    times = [datetime.datetime(*day, tzinfo=UTC) for day in ((2024, 3, 1), (2023, 1, 1), (2024, 1, 15))]
    # The parts have different dictionaries.
    parts = [pa.table({"id": [1] * 3 * n, "cut": times * n, "label": pa.array([label] * 3 * n).dictionary_encode()})
             for label, n in (("fraud", 50_000), ("fine", 1))]
    labels = pa.concat_tables(parts)
    joined = exchange(cluster, cluster.alice, labels, **JOIN)
    assert joined["trips"].to_pylist() == [8, None, 7] * 50_001
    assert joined["label"].to_pylist() == labels["label"].to_pylist()
    assert exchange(cluster, cluster.alice, labels.schema.empty_table(), **JOIN).schema == joined.schema
    with pytest.raises(flight.FlightUnauthorizedError):
        exchange(cluster, cluster.alice, parts[1], cut_off_column="cut", joins=[{"feature_group": "mergers"}])
    with pytest.raises(pa.ArrowInvalid, match="cut"):
        exchange(cluster, cluster.alice, parts[1].drop_columns("cut"), **JOIN)
