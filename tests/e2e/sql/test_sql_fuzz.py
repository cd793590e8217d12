"""A short run of the SQL fuzzer on fixed seeds; `sql_fuzz.py` runs for as long as one likes."""

import pytest

from servers import running
from sql_fuzz import Case, Engines, fuzz


@pytest.fixture(scope="module")
def engines(tmp_path_factory):
    with running(tmp_path_factory.mktemp("sql")) as server:
        yield Engines(server)


def test_random_queries_return_the_rows_of_duckdb_on_every_route(engines):
    outcomes = fuzz(engines, range(150))
    assert not outcomes["WRONG"] and not outcomes["ERROR"], "the output has the shrunk queries"
    assert outcomes["equal"] >= 140, outcomes


def test_a_planted_difference_is_found_and_shrunk(engines):
    engines.duckdb.execute("BEGIN; DELETE FROM a WHERE serial % 2 = 0")
    try:
        cases = (Case(engines, seed) for seed in range(0, 150, 3))
        case, outcome = next((case, outcome) for case in cases if (outcome := case.check(case.tree))[0] == "WRONG")
        shrunk, _ = case.shrink(*outcome)
    finally:
        engines.duckdb.execute("ROLLBACK")
    assert " a " in shrunk and len(shrunk) < len(case.tree.text().replace("@", ""))
