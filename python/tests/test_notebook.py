"""What a notebook shows is escaped and bounded."""

import datetime as dt
import pickle
from typing import Any
from xml.etree import ElementTree

import pyarrow as pa
import pytest

import granary_client as granary

MARKUP = "<script>$1 & $2</script>"
RECORD = {"user_id": MARKUP, "updated": "2024-01-01T00:00:00Z", "trips": 7}


def shown(result: Any) -> str:
    page = ElementTree.fromstring(f"<div>{result._repr_html_()}</div>")
    assert page.find(".//script") is None
    return "".join(page.itertext())


def test_results_show_the_texts_of_users_as_texts(store: granary.Store, users: granary.FeatureGroup) -> None:
    users.update_feature("trips", description=MARKUP)
    with pytest.warns(granary.RefusedRowsWarning):
        put = users.put([RECORD, RECORD | {"trips": MARKUP}], errors="skip")
    service = store.create_feature_service(users.name, [f"{users.name}:trips"], description=MARKUP)
    plan, found = users.revert(dt.timedelta(hours=1)), pickle.loads(pickle.dumps(store.search_features(MARKUP)))
    for result in (users, put, service, plan, found, users.get([MARKUP]), granary.Identity(MARKUP, [], False)):
        assert MARKUP in shown(result)
    assert "nothing was changed" in shown(plan) and plan.id in shown(store.jobs())
    assert "shape (1, 1)" in shown(store.features(service, {"user_id": MARKUP}).matrix())


def test_a_large_table_is_cut_and_says_so() -> None:
    year_0 = pa.array([-62_167_219_200] * 100, pa.timestamp("s"))
    columns = [["x" * 10_000] * 100, [list(range(1_000))] * 100, year_0, *[[None] * 100] * 97]
    text = shown(granary.Table(pa.table(columns, names=["same"] * 100)))
    assert len(text) < 4_000 and "10 of 100 rows and 20 of 100 columns" in text and "0000-01-01" in text


def test_system_columns_do_not_bury_the_features(store: granary.Store, users: granary.FeatureGroup) -> None:
    users.put(RECORD)
    table = store.sql(f"SELECT * FROM {users.name}")
    for text in (shown(table), repr(table)):
        assert "trips" in text and "system columns hidden" in text and "granary_" not in text
    named = store.sql(f"SELECT trips, granary_operation FROM {users.name}")
    assert repr(named) == "<Table of 1 rows>\ntrips  granary_operation\n7      put"
