"""Profiles and expectations."""

import datetime as dt
from collections.abc import Callable
from xml.etree import ElementTree

import pyarrow as pa
import pytest
from conftest import wait_until

import granary_client as granary

NOW = dt.datetime.now(dt.timezone.utc).replace(microsecond=0)


def rows(trips: Callable[[int], int]) -> list[dict[str, object]]:
    countries = ["<DE>", "FR"]
    return [{"user_id": str(n), "updated": NOW, "trips": trips(n), "country": countries[n % 2]} for n in range(400)]


def test_a_profile_has_distributions_drift_and_expectations(
    store: granary.DevStore, users: granary.FeatureGroup, new_name: Callable[[str], str]
) -> None:
    assert users.profile().features["trips"].written is None
    users.expect("trips <= 50", "country is not null else refuse")
    users.put(rows(lambda n: n % 10))
    labels = pa.Table.from_pylist([{"user_id": str(n), "cut": NOW} for n in range(400)])
    service = store.create_feature_service(new_name("model"), [f"{users.name}:trips", f"{users.name}:country"])
    store.training_set(labels, service=service, cut_off="cut", name=service.name)
    store.set_baseline(service, service.name)
    wait_until(lambda: store.feature_service(service.name).baseline == service.name, "the router knows the baseline")
    before = users.profile()
    written = before.features["trips"].written
    assert written and (written.rows, written.quantiles[::40], written.distinct_values) == (400, [0, 9], 10)
    assert before.passed and before.newest_event_time == NOW

    users.put(rows(lambda n: 100 + n % 10))
    after = users.profile()
    assert (after.drifted, [it.passed for it in after.expectations], after.passed) == (["trips"], [False, True], False)
    assert after.findings[0].startswith(f"trips, written, for {service}: 100% of the values are above")
    assert after.written_since and len(after.record_ages) == 101
    page = ElementTree.fromstring(f"<div>{after._repr_html_().replace('&nbsp;', ' ')}</div>")
    assert [len(picture.findall("polyline")) for picture in page.iter("svg")] == [2, 2] and "<DE> 50%" in "".join(page.itertext())
    assert users.profile(written_since=NOW + dt.timedelta(days=1)).expectations[0].passed is None
    store.set_baseline(service, None)
    assert not users.profile().drifted


def test_mistakes_are_named(users: granary.FeatureGroup) -> None:
    users.expect("trips >= 0 else refuse")
    with pytest.raises(granary.InvalidRequest, match="violates the expectation `trips >= 0"):
        users.put({"user_id": "1", "updated": NOW, "trips": -1})
    with pytest.raises(granary.InvalidRequest, match='no feature "trip"'):
        users.expect("trip is not null")
    with pytest.raises(granary.NotFound, match="no training set"):
        users.profile(training_set="none")
    with pytest.raises(granary.InvalidRequest, match="time zone"):
        users.profile(written_since=dt.datetime(2026, 1, 1))
