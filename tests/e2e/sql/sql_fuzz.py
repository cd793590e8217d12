"""A differential fuzzer for SQL: random queries on real tables, compared with DuckDB.

    PYTHONPATH=tests/e2e/support python tests/e2e/sql/sql_fuzz.py --queries 20000

A seed determines a query and its route: gRPC, Flight SQL with parameters, or Athena's API. The first half of the seeds runs
on tables of many small files, the second half after `offline optimize`. One query in five needs no reference: its rows must be
those for which a condition is true, false and null together. A query that fails is shrunk, and printed with its seed.
"""

import argparse
import base64
import collections
import datetime
import decimal
import json
import math
import random
import sys
import tempfile
import time

import duckdb
import grpc
import pyarrow as pa
from adbc_driver_flightsql import dbapi

import athena_queries
from differences import DUCKDB_SETUP, REFUSALS, RIGHT_ERRORS, for_duckdb
from grammar import TABLES, TIMES, WORDS, Grammar
from reflected import Reflected
from servers import running

FEATURES = {"id": "Integral", "serial": "Integral", "n": "Integral", "x": "Fractional", "s": "String", "t": "String"}
ROWS = {"a": 24, "b": 15, "c": 6}
# The most queries that shrinking one failure may run.
SHRINK_STEPS_MAX = 400
PROGRESS_EVERY = 1_000


class Refused(Exception):
    """Granary answered with an error."""


class TooSlow(Exception):
    """Granary did not answer in time. The grammar can join a large result with itself."""


def random_rows(table):
    """Few distinct values, so that there are ties and matches. The first file of each table has one `n`, and no `s`."""
    choose = random.Random(table).choice
    for serial in range(ROWS[table]):
        is_first = serial < ROWS[table] // 3
        yield {
            "id": choose(range(6)),
            "serial": serial,
            "n": 2 if is_first else choose([None, None, -1, 0, 1, 2, 3, 5]),
            "x": choose([None, -0.5, 0.0, 0.25, 1.0, 1.0, 2.0]),
            "s": None if is_first else choose([None, *WORDS]),
            "t": choose([None, *TIMES]),
            "words": choose([None, ["a"], ["a", "b"], ["b", "b", "c"]]),
        }


def as_record(row):
    values = [{"FeatureName": name, "ValueAsString": str(row[name])} for name in FEATURES if row[name] is not None]
    words = [{"FeatureName": "words", "ValueAsStringList": row["words"]}] if row["words"] else []
    return [*values, *words, {"FeatureName": "event_time", "ValueAsString": f"2024-01-01T00:00:{row['serial']:02}Z"}]


class Engines:
    """The same tables in Granary and in DuckDB."""

    def __init__(self, server):
        self.server, self.duckdb, self.catalog_names = server, duckdb.connect(), {}
        self.grpc, self.athena = Reflected(grpc.insecure_channel(server.address)), server.client("athena")
        self.flight = dbapi.connect(f"grpc://{server.address}", autocommit=True)
        for statement in DUCKDB_SETUP:
            self.duckdb.execute(statement)
        for table in TABLES:
            self.create(table)
        for third in range(3):
            self.put(third)

    def create(self, table):
        kinds = FEATURES | {"event_time": "String"}
        features = [{"name": name, "type": f"FEATURE_TYPE_{kind.upper()}"} for name, kind in kinds.items()]
        features.append({"name": "words", "type": "FEATURE_TYPE_STRING", "collection": "COLLECTION_TYPE_LIST"})
        group = {"name": table, "features": features, "record_identifier_feature": "id", "event_time_feature": "event_time"}
        self.grpc.call("granary.v1.FeatureStore/CreateFeatureGroup", json.dumps(group | {"online": {}, "offline": {}}))
        described = self.server.client("sagemaker").describe_feature_group(FeatureGroupName=table)
        self.catalog_names[table] = described["OfflineStoreConfig"]["DataCatalogConfig"]["TableName"]
        self.duckdb.execute(f"CREATE TABLE {table} (id bigint, serial bigint, n bigint, x double, s text, t text, words text[])")

    def put(self, third):
        runtime = self.server.client("sagemaker-featurestore-runtime")
        for table, count in ROWS.items():
            for row in list(random_rows(table))[third * count // 3 : (third + 1) * count // 3]:
                runtime.put_record(FeatureGroupName=table, Record=as_record(row))
                self.duckdb.execute(f"INSERT INTO {table} VALUES (?, ?, ?, ?, ?, ?, ?)", list(row.values()))
        self.server.rows("sql", "SELECT 1", "--wait")

    def optimize(self):
        for table in TABLES:
            self.server.granary("offline", "optimize", table)

    def by_duckdb(self, query):
        return self.duckdb.execute(for_duckdb(query.text().replace("@", ""))).fetchall()

    def by_grpc(self, query):
        try:
            messages = self.grpc.call("granary.v1.Query/Sql", json.dumps({"sql": query.text().replace("@", "")}))
        except grpc.RpcError as error:
            raise (TooSlow if error.code() == grpc.StatusCode.DEADLINE_EXCEEDED else Refused)(error.details()) from None
        return [row for it in messages for row in rows_of(pa.ipc.open_stream(base64.b64decode(it["ipc"])).read_all())]

    def by_flight_sql(self, query):
        parameters = []
        sql = query.text(parameters).replace("@", "")
        try:
            with self.flight.cursor() as cursor:
                cursor.execute(sql, parameters or None)
                return rows_of(cursor.fetch_arrow_table())
        except (dbapi.Error, pa.ArrowException, OSError) as error:
            raise Refused(str(error)) from None

    def by_athena(self, query):
        sql = query.text()
        for table, name in self.catalog_names.items():
            sql = sql.replace(f"@{table}", name)
        started = athena_queries.start(self.athena, sql)
        try:
            status = athena_queries.ended(self.athena, started)["Status"]
        except AssertionError as error:
            self.athena.stop_query_execution(QueryExecutionId=started)
            raise TooSlow(str(error)) from None
        if status["State"] != "SUCCEEDED":
            raise Refused(status["StateChangeReason"])
        pages = list(self.athena.get_paginator("get_query_results").paginate(QueryExecutionId=started))
        kinds = [column["Type"] for column in pages[0]["ResultSet"]["ResultSetMetadata"]["ColumnInfo"]]
        rows = [row["Data"] for page in pages for row in page["ResultSet"]["Rows"]][1:]
        return [[from_athena(value.get("VarCharValue"), kind) for value, kind in zip(row, kinds)] for row in rows]


def rows_of(table):
    return list(zip(*(column.to_pylist() for column in table.columns)))


def from_athena(text, kind):
    if text is None or kind in ("varchar", "array", "date", "boolean"):
        return text
    return datetime.datetime.fromisoformat(text) if kind.startswith("timestamp") else float(text)


def comparable(value):
    """A float for a number, and otherwise the text that Athena returns."""
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, (int, float, decimal.Decimal)):
        return float(value)
    if isinstance(value, list):
        return f"[{', '.join('null' if element is None else str(element) for element in value)}]"
    return value if value is None else str(value)


def in_order(rows):
    rows = [[comparable(value) for value in row] for row in rows]
    return sorted(rows, key=lambda row: [repr(round(it, 6) + 0.0 if isinstance(it, float) else it) for it in row])


def describe_difference(got, expected):
    """`None` if the rows are the same, in any order."""

    def is_same(left, right):
        are_floats = isinstance(left, float) and isinstance(right, float)
        return math.isclose(left, right, rel_tol=1e-9, abs_tol=1e-9) if are_floats else left == right

    got, expected = in_order(got), in_order(expected)
    if len(got) == len(expected) and all(len(a) == len(b) and all(map(is_same, a, b)) for a, b in zip(got, expected)):
        return None
    got, expected = (collections.Counter(map(tuple, rows)) for rows in (got, expected))
    return f"too many: {list((got - expected).elements())[:4]}, missing: {list((expected - got).elements())[:4]}"


def partitioned(parts):
    """The union of the rows for which the condition is true, false and null."""
    rows, condition = parts.parts
    texts = [(rows, " WHERE ", before, condition, after) for before, after in [("", ""), ("NOT ", ""), ("", " IS NULL")]]
    return type(parts)((*texts[0], " UNION ALL ", *texts[1], " UNION ALL ", *texts[2]))


class Case:
    """The query of one seed."""

    def __init__(self, engines, seed):
        self.engines, self.is_partition = engines, seed % 5 == 4
        self.route = [engines.by_grpc, engines.by_flight_sql, engines.by_athena][seed % 3]
        self.tree = Grammar(seed).partition() if self.is_partition else Grammar(seed).statement()

    def query(self, tree):
        return partitioned(tree) if self.is_partition else tree

    def check(self, tree):
        """The outcome, and a description of a failure."""
        try:
            if self.is_partition:
                # DuckDB only tells whether a shrunk query is still valid.
                self.engines.by_duckdb(self.query(tree))
                expected = self.route(tree.parts[0])
            else:
                expected = self.engines.by_duckdb(tree)
            difference = describe_difference(self.route(self.query(tree)), expected)
        except duckdb.Error as error:
            return "refused by DuckDB", str(error)
        except TooSlow as error:
            return "SLOW", str(error)
        except Refused as error:
            if self.is_partition and RIGHT_ERRORS.search(str(error)):
                return "rightly failed", str(error)
            return "refused with advice" if REFUSALS.search(str(error)) else "ERROR", str(error)
        return ("WRONG", difference) if difference else ("equal", None)

    def shrink(self, outcome, description):
        """The smallest query found that has the same outcome, and its description."""
        tree, tried = self.tree, set()
        while True:
            for smaller in tree.smaller():
                text = smaller.text()
                if len(text) < len(tree.text()) and text not in tried and len(tried) < SHRINK_STEPS_MAX:
                    tried.add(text)
                    now, described = self.check(smaller)
                    if now == outcome and (outcome == "WRONG" or described[:20] == description[:20]):
                        tree, description = smaller, described
                        break
            else:
                return self.query(tree).text().replace("@", ""), description


def fuzz(engines, seeds, shrinks=True):
    """Counts the outcomes of the seeds, and prints the failures."""
    outcomes = collections.Counter()
    for at, seed in enumerate(seeds):
        if at == len(seeds) // 2 and at:
            engines.optimize()
        case = Case(engines, seed)
        outcome, description = case.check(case.tree)
        outcomes[outcome] += 1
        if at and at % PROGRESS_EVERY == 0:
            print(f"{at} of {len(seeds)}: {dict(outcomes)}", file=sys.stderr, flush=True)
        if outcome in ("WRONG", "ERROR", "SLOW"):
            is_shrunk = shrinks and outcome != "SLOW"
            sql, description = case.shrink(outcome, description) if is_shrunk else (case.query(case.tree).text(), description)
            print(f"{outcome} seed={seed} route={case.route.__name__}\n  {sql}\n  {description}", flush=True)
    return outcomes


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=time.time_ns() // 10**6, help="the first seed; by default a new one")
    parser.add_argument("--queries", type=int, default=1_000)
    parser.add_argument("--no-shrink", action="store_true")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, running(directory) as server:
        outcomes = fuzz(Engines(server), range(arguments.seed, arguments.seed + arguments.queries), not arguments.no_shrink)
    print(f"first seed {arguments.seed}: {dict(outcomes)}")
    return int(bool(outcomes["WRONG"] or outcomes["ERROR"]))


if __name__ == "__main__":
    sys.exit(main())
