"""A project that changes by its files alone, while models read its service."""

import contextlib
import datetime as dt
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pandas as pd
import pytest
from conftest import wait_until

import granary_client as granary

DAY = dt.timedelta(days=1)
NOW = dt.datetime.now(dt.timezone.utc)
FILES = {
    "groups/payments.sql": """CREATE FEATURE GROUP payments (
        id Integral KEY, paid_at Timestamp EVENT TIME, card String, amount Fractional COMMENT 'With tax', note String
    ) WITH (owner = 'risk', retention = '400d') EXPECT (amount >= 0 else refuse)""",
    "views/cards.sql": """CREATE FEATURE VIEW cards AS
        SELECT card, sum(amount) OVER last ('30d') AS spent FROM payments GROUP BY card""",
    "fraud.sql": "CREATE FEATURE SERVICE fraud WITH (owner = 'models') AS SELECT cards.*",
}
HABITS = """CREATE FEATURE VIEW habits EVERY '1d' AS SELECT card, median(amount) AS usual FROM payments
    WHERE granary_event_time >= $end - interval '28 days' GROUP BY card"""
PAYMENTS = pd.DataFrame(
    {"id": id, "paid_at": NOW - (2 + id % 9) * DAY, "card": "abc"[id % 3], "amount": id * 7 % 31 / 4, "note": ""}
    for id in range(60)
)
CARDS = {"card": ["a", "b", "c"]}
#: For each version of the service: the name of each column, and its aggregate in pandas.
MODELS = {
    1: {"cards:spent_30d": "sum"},
    2: {"cards:spent_30d": "max"},
    3: {"cards:spent_30d": "max", "habits:usual": "median"},
    4: {"cards:spent_30d": "max", "habits:least": "min"},
}


class Project:
    """A directory of definitions, which is applied to a store."""

    def __init__(self, store: granary.Store, directory: Path) -> None:
        self.store, self.directory = store, directory
        for name, sql in FILES.items():
            self.write(name, sql)
        store.apply(directory)

    def write(self, name: str, sql: str) -> None:
        (self.directory / name).parent.mkdir(parents=True, exist_ok=True)
        (self.directory / name).write_text(sql)

    def edit(self, name: str, old: str, new: str) -> None:
        sql = (self.directory / name).read_text()
        assert old in sql
        self.write(name, sql.replace(old, new))

    def apply(self, *, prune: bool = False) -> set[str]:
        """Plans and applies the files. Returns what has changed."""
        plan = self.store.plan(self.directory, prune=prune)
        assert self.store.apply(self.directory, prune=prune, plan=plan).changes == plan.changes
        return {f"{it.action} {it.reference}" for it in plan.changes if it.action != "keep"}


@pytest.fixture
def project(empty_store: granary.Store, tmp_path: Path) -> Project:
    return Project(empty_store, tmp_path / "features")


def check_model(matrix: granary.FeatureMatrix | granary.TrainingMatrix) -> int:
    """Compares a matrix with what its version of the service must give, and returns that version."""
    model = MODELS[matrix.service_version]
    expected = PAYMENTS.groupby("card")["amount"].agg(list(model.values())).to_numpy().tolist()
    assert (matrix.names, matrix.values.tolist()) == (list(model), expected * (len(matrix.values) // 3))
    return matrix.service_version


@contextlib.contextmanager
def reading(endpoint: str, service: str) -> Iterator[None]:
    """Reads a service all the time and without retries. Its version must never go back."""
    client: Any = granary.connect(endpoint, timeout=60)
    client._connection._retries.delay = lambda *_: None
    stop, versions = threading.Event(), []

    def read() -> None:
        while not stop.wait(0.01):
            # For more than 100 entities, the client first describes the service.
            for cards in (CARDS["card"], CARDS["card"] * 40):
                versions.append(check_model(client.features(service, {"card": cards}).matrix()))

    with client, ThreadPoolExecutor(1) as pool:
        reader = pool.submit(read)
        try:
            yield
        finally:
            stop.set()
        reader.result()
    assert versions and versions == sorted(versions)
    assert "@" not in service or {f"fraud@{version}" for version in versions} == {service}


def check_versions(store: granary.Store, current: int) -> None:
    assert check_model(store.features("fraud", {"card": CARDS["card"] * 40}).matrix()) == current
    labels = pd.DataFrame(CARDS).assign(t=pd.Timestamp.now("UTC"))
    for version in store.feature_service("fraud").versions[-2:]:
        assert check_model(store.features(f"fraud@{version}", CARDS).matrix()) == version
        assert check_model(store.training_matrix(labels, f"fraud@{version}", cut_off="t")) == version


def test_five_changes_break_no_model(project: Project) -> None:
    store = project.store
    store.feature_group("payments").put(PAYMENTS, wait_for_views=True)
    with reading(store.endpoint, "fraud"):
        with reading(store.endpoint, "fraud@1"):
            project.edit("groups/payments.sql", "note String", "note String, country String")
            project.edit("views/cards.sql", "SELECT card,", "-- Only a comment.\nselect  card,")
            assert project.apply() == {"update payments"}

            project.edit("views/cards.sql", "sum(", "max(")
            change = store.plan(project.directory).changes[0]
            assert (change.name, change.affected_services, bool(change.backfill)) == ("cards", ["fraud"], True)
            assert project.apply() == {"new version cards@2", "new version fraud@2"}
            check_versions(store, 2)

            project.write("views/habits.sql", HABITS)
            project.edit("fraud.sql", "cards.*", "cards.*, habits.*")
            assert project.apply() == {"create habits@1", "new version fraud@3"}
            check_versions(store, 3)

            project.edit("views/habits.sql", "median(amount) AS usual", "min(amount) AS least")
            assert project.apply(prune=True) == {"new version habits@2", "new version fraud@4"}
            check_versions(store, 4)

        with reading(store.endpoint, "fraud@3"):
            project.edit("fraud.sql", "'models'", "'models', keep_versions = 2")
            project.edit("groups/payments.sql", "note String, ", "")
            assert project.apply() == set()
            assert project.apply(prune=True) == {"drop fraud@1", "drop fraud@2", "drop cards@1", "update payments"}
            check_versions(store, 4)
    assert not store.plan(project.directory, prune=True).differs
    assert list(store.feature_group("payments").schema.value_features) == ["card", "amount", "country"]
    assert {node.id: node.downstream for node in store.lineage("habits@1")} == {
        "group:payments": ["view:habits@1"],
        "view:habits@1": ["service:fraud@3"],
        "service:fraud@3": [],
    }


def test_a_version_that_never_gets_ready_is_not_served(project: Project) -> None:
    store = project.store
    store.feature_group("payments").put(PAYMENTS, wait_for_views=True)
    project.write("views/habits.sql", HABITS.replace("median(amount)", "sum(1 / id)"))
    project.edit("fraud.sql", "'models') AS SELECT cards.*", "'models', keep_versions = 1) AS SELECT habits.*")
    for _ in range(2):
        with pytest.raises(granary.GranaryError, match="(?i)the files are applied, but .*'habits' is not ready.*zero"):
            project.apply(prune=True)
    assert check_model(store.features("fraud", CARDS).matrix()) == store.feature_service("fraud@2").current_version == 1
    with pytest.raises((granary.Unavailable, granary.DeadlineExceeded), match="endpoint=|after this refusal"):
        store.features("fraud@2", CARDS, timeout=2).numpy()


def test_a_mistake_or_a_stale_plan_changes_nothing(project: Project) -> None:
    store, before = project.store, project.store.plan(FILES)
    project.write("a.sql", "CREATE FEATURE GROUP shops (shop String KEY, city String)")
    project.edit("views/cards.sql", "sum(", "max(")
    project.write("z.sql", "\nCREATE FEATURE SERVICE wrong AS\nSELECT shops.town")
    with pytest.raises(granary.GranaryError, match=r"z\.sql:3:\d+"):
        store.apply(project.directory)
    project.edit("z.sql", "town", "city")
    plan = store.plan(project.directory)
    with pytest.raises(granary.Conflict):
        store.apply(project.directory, plan=plan, prune=True)
    with pytest.raises(granary.Conflict):
        store.apply(project.directory, plan=before)
    assert store.plan(FILES) == before and not before.differs

    store.feature_group("payments").update_tags({"tier": "gold"})
    with pytest.raises(granary.Conflict):
        store.apply(project.directory, plan=plan.id)
    (project.directory / "empty").mkdir()
    for name in ("empty", "missing"):
        with pytest.raises(granary.InvalidRequest, match=name):
            store.apply(project.directory / name, prune=True)
    assert (store.feature_groups(), store.feature_services()) == (["cards", "payments"], ["fraud"])


def test_only_prune_drops_definitions_and_shortens_a_retention(project: Project) -> None:
    store, payments = project.store, project.store.feature_group("payments")
    wait_until(lambda: payments.offline_status().retention == 400 * DAY, "the table has the retention")
    project.edit("groups/payments.sql", "400d", "20d")
    with pytest.raises(granary.GranaryError, match="retention"):
        project.apply(prune=True)
    for name in ("fraud.sql", "views/cards.sql"):
        (project.directory / name).unlink()
    assert project.apply() == set() and store.plan(project.directory).differs
    assert project.apply(prune=True) == {"drop fraud", "drop cards", "update payments"}
    assert (store.feature_groups(), store.feature_services()) == (["payments"], [])
    wait_until(lambda: payments.offline_status().retention == 20 * DAY, "the table has the shorter retention")


def test_init_writes_a_project_and_replaces_no_files(empty_store: granary.Store, tmp_path: Path) -> None:
    assert set(granary.init(tmp_path)) == set(tmp_path.iterdir())
    assert {change.action for change in empty_store.plan(tmp_path).changes} == {"create"}
    with pytest.raises(granary.InvalidRequest, match="already"):
        granary.init(tmp_path)


def test_exported_files_change_nothing_and_describe_the_same_store(project: Project, tmp_path: Path) -> None:
    store, types = project.store, {"a": "String", "b": "Integral", "order": "Vector[3]", "x-y": "Set[String]"}
    store.define(HABITS)
    pairs = store.create_feature_group(
        "my-pairs", types, record_identifier=["b", "a"], event_time=None, ttl=DAY, description="it's\nodd; -- é"
    )
    pairs.update_feature("order", description="'", parameters={"unit": "m"})
    features, defaults = ["own:order as o", "habits:usual"], {"habits:usual": 1.5}
    store.create_feature_service("listed", features, roles={"own": "my-pairs"}, look_back=DAY, defaults=defaults)
    files = store.export(tmp_path / "export")
    assert len(files) == 6 and str(store.plan(tmp_path / "export", prune=True)) == "no changes"
    with pytest.raises(granary.AlreadyExists):
        store.export(project.directory)
    with granary.dev() as copy:
        copy.apply(tmp_path / "export", wait=False)
        for name in store.feature_groups():
            own, copied = (vars(it.feature_group(name).describe()) for it in (store, copy))
            assert {key for key in own if own[key] != copied[key]} <= {"id", "location", "created_at"}
        assert copy.feature_service("fraud").tags == {"owner": "models"}
        assert [it.read_text() for it in copy.export(tmp_path / "again")] == [it.read_text() for it in files]


def test_the_same_files_mean_the_same_columns_and_a_version_is_never_used_again(project: Project) -> None:
    store, service = project.store, "CREATE FEATURE SERVICE whole AS SELECT payments.*"
    project.write("whole.sql", service)
    project.edit("groups/payments.sql", "card String,", "fee Fractional, card String,")
    project.apply()
    names = store.features("whole", {"id": [1]}).arrow().column_names
    assert names.index("fee") + 1 == names.index("card")

    project.write("whole.sql", "")
    assert project.apply(prune=True) == {"drop whole"}
    project.write("whole.sql", service)
    assert project.apply() == {"create whole@2"}
    with pytest.raises(granary.NotFound):
        store.features("whole@1", {"id": [1]}).arrow()

    project.write("new.sql", FILES["views/cards.sql"].replace("cards", "new") + '; CREATE FEATURE SERVICE s AS SELECT "new@1".*')
    with pytest.raises(granary.NotFound, match="no version"):
        store.plan(project.directory)


def test_a_new_version_of_a_view_is_no_way_to_shorten_its_retention(project: Project) -> None:
    project.write("habits.sql", HABITS.replace("'1d' AS", "'1d' WITH (retention = '30d') AS"))
    project.apply()
    project.edit("habits.sql", "median", "max")
    project.edit("habits.sql", "'30d'", "'10d'")
    assert project.apply() == {"new version habits@2"}
    assert "only pruning shortens the retention from '30d' to '10d'" in str(project.store.plan(project.directory))
