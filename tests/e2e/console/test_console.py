"""The console in Debian's Chromium: with no data, with little, and with 2,000 features.

With CONSOLE_PICTURES, each page that is checked is saved as a picture in that directory.
"""

import datetime
import json
import os
import re
import urllib.parse

import numpy
import polars
import pytest
from playwright.sync_api import expect

from chromium import browser, sign_in, visitor  # noqa: F401
from secured import SALARY, Cluster, create_people, person
from servers import wait_until

SECTIONS = ["", "services", "training-sets", "lineage", "usage", "sql", "cluster", "access"]
SCREENS = {"light": {"width": 1_280, "height": 800}, "dark": {"width": 390, "height": 800}}

# Returns what is wrong with a page for people who see little, use a screen reader, or have a small screen.
AUDIT = """() => {
  const channels = colour => colour.match(/[\\d.]+/g).map(Number);
  const linear = value => (value /= 255) <= 0.03928 ? value / 12.92 : ((value + 0.055) / 1.055) ** 2.4;
  const luminance = ([r, g, b]) => 0.2126 * linear(r) + 0.7152 * linear(g) + 0.0722 * linear(b) + 0.05;
  const background = element => {
    const colour = channels(getComputedStyle(element).backgroundColor);
    return colour[3] === 0 ? background(element.parentElement) : colour;
  };
  const mistakes = [];
  for (const element of document.body.querySelectorAll("*")) {
    if ([...element.childNodes].some(node => node.nodeType === Node.TEXT_NODE && node.data.trim())) {
      const text = channels(getComputedStyle(element)[element instanceof SVGElement ? "fill" : "color"]);
      const ratio = luminance(text) / luminance(background(element));
      if (Math.max(ratio, 1 / ratio) < 4.5) mistakes.push(`contrast of ${element.outerHTML}`);
    }
    const isControl = element.matches("input:not([type=hidden]), select, textarea, meter, svg:not([aria-hidden])");
    if (isControl && !element.labels?.length && !element.ariaLabel) mistakes.push(`label of ${element.outerHTML}`);
    if (element.matches(".badge.bad") && element.getBoundingClientRect().left > innerWidth - 30) mistakes.push(`verdict off the screen: ${element.outerHTML}`);
    if (element.matches("a, button, th") && !element.textContent.trim()) mistakes.push(`text of ${element.outerHTML}`);
  }
  if (document.querySelectorAll("h1").length !== 1) mistakes.push("one heading");
  if (document.documentElement.scrollWidth > innerWidth) mistakes.push("wider than the screen");
  if (/NaN|\\binf\\b/.test(document.body.innerHTML)) mistakes.push("a number that is none");
  return mistakes;
}"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("console")) as cluster:
        cluster.analyst = cluster.add_key("analyst")
        settings = {"node.served_sample_percent": 100, "compactor.statistics_interval": "0s"}
        cluster.start(cluster.authentication | settings)
        cluster.online, cluster.history = (it.client(cluster.admin) for it in (cluster.router, cluster.query))
        cluster.console = f"{cluster.history.endpoint}/-/console/"
        yield cluster


def look(page, name):
    """Checks the page as it is, light on a large screen and dark on a small one. Returns its text."""
    for scheme, size in reversed(SCREENS.items()):
        page.emulate_media(color_scheme=scheme)
        page.set_viewport_size(size)
        assert page.evaluate(AUDIT) == [], (name, scheme)
        if directory := os.environ.get("CONSOLE_PICTURES"):
            page.screenshot(path=f"{directory}/{name}-{scheme}.png", full_page=True)
    return page.inner_text("main")


def follow(page, name):
    with page.expect_navigation():
        page.get_by_role("link", name=name, exact=True).or_(page.get_by_role("button", name=name, exact=True)).first.click()


def test_pages_without_data(browser, cluster):
    with visitor(browser, cluster, cluster.admin) as page:
        for path in SECTIONS:
            assert page.goto(path).status == 200
            look(page, f"empty-{path or 'groups'}")
        assert page.goto("groups/none").status == 404 and "does not exist" in look(page, "missing")
        cluster.online.granary("feature-group", "create", "new", "--record-identifier=id", "--event-time=at", "--feature=x:Integral")
        for path in ["groups/new", "groups/new/features/x", "groups/new/record?id=1"]:
            assert page.goto(path).status == 200
            look(page, "empty-" + re.sub(r"\W", "-", path))


@pytest.fixture(scope="module")
def orders(cluster):
    """A month of orders and a training set, and then a day in cents."""
    random, now = numpy.random.default_rng(1), datetime.datetime.now(datetime.timezone.utc).timestamp()
    types = {"id": "Integral", "at": "Fractional", "amount": "Fractional", "items": "Integral", "city": "String"}
    cluster.online.granary(
        "feature-group", "create", "orders", "--record-identifier=id", "--event-time=at", "--tag=owner=payments",
        "--description=Recent orders of each customer.", *(f"--feature={name}:{kind}" for name, kind in types.items()))

    def write(client, how, count, days, factor):
        polars.DataFrame({
            "id": numpy.arange(count) % 1_000, "at": (now - 86_400 * random.uniform(*days, count)).round(),
            "amount": (factor * random.lognormal(3, 0.5, count)).round(2), "items": random.poisson(3, count),
            "city": random.choice(["Bonn", "Graz", "<b>Oslo</b>"], count, p=[0.6, 0.3, 0.1]),
        }).write_parquet(path := cluster.directory / f"{how}.parquet")
        client.granary(how, "orders" if how == "load" else "--group=orders", path)

    write(cluster.history, "load", 6_000, (1, 30), 1)
    cluster.online.granary("feature-service", "create", "fraud", "--with=orders:amount,items,city")
    spine = 'SELECT id, "at" AS cut FROM orders'
    cluster.history.granary("training-set", "--spine", spine, "--cut-off=cut", "--service=fraud", "--name=fraud-q1",
                            "--to", cluster.directory / "set.parquet")
    cluster.history.granary("feature-service", "set-baseline", "fraud", "fraud-q1")
    write(cluster.online, "ingest", 500, (0, 0.5), 100)
    cluster.online.granary("feature-group", "expect", "orders", "amount <= 1000", "freshness <= 12h")
    cluster.online.granary("batch-get", "orders", *map(str, range(300)))
    cluster.history.granary("feature-group", "check", "orders", code=9)
    wait_until(lambda: re.search(r"read\s+admin\s+300", cluster.history.granary("feature-group", "usage", "orders")), 30, "the usage")


def test_six_questions_without_javascript(browser, cluster, orders):
    with visitor(browser, cluster, cluster.admin, java_script_enabled=False) as page:
        text = page.inner_text("main")
        assert re.search("amount has drifted as written, for fraud@1: .* written by admin", text) and "items has drifted" not in text
        follow(page, "orders")
        text = page.inner_text("main")
        assert re.search(r"Newest event\s+\d+ (s|min) ago", text), "is it fresh"
        assert page.locator(".lineage .name").all_text_contents() == ["orders", "fraud@1", "fraud-q1"], "what breaks if it goes"
        assert re.search(r"admin\s+read direct\s+300\s", text) and re.search(r"admin\s+load\s+6,000\s", text), "who uses it"
        page.get_by_label("Look up a record").fill("7")
        follow(page, "Show the record")
        text = page.inner_text("main")
        assert re.search(r"amount\s+[\d.]+\s+outside of [\d.]+ to [\d.]+ in training", text), "why is the score odd"
        assert re.search(r"Written by\s+admin", text), "who wrote it"
        follow(page, "Cluster")
        assert page.get_by_role("cell", name="yes", exact=True).count() == 3, "is it safe to stop a node"


def test_pages_with_data(browser, cluster, orders):
    pages = {
        "groups": ("", "2 findings"),
        "search": ("?q=owner%3Dpayments+amo", "orders"),
        "everything": ("search?q=orders%3Aamount", "fraud"),
        "nothing": ("search?q=no-such-thing", "Nothing that you may see matches"),
        "group": ("groups/orders", "violated by"),
        "number": ("groups/orders/features/amount", "Over event time, by day"),
        "integer": ("groups/orders/features/items?by=hour", "stable"),
        "readers": ("groups/orders/features/items", "Service fraud, version 1\nTraining set fraud-q1"),
        "usage": ("usage?q=admin", "orders"),
        "text": ("groups/orders/features/city", "<b>Oslo</b>"),
        "record": ("groups/orders/record?id=7", "History"),
        "wrong-record": ("groups/orders/record?id=x%27", "cannot be read"),
        "services": ("services", "1 drifted\tnot logged"),
        "service": ("services/fraud?key.id=7", "outside of"),
        "training-sets": ("training-sets", "granary training-set rebuild fraud-q1"),
        "sql": ("sql?q=" + urllib.parse.quote("SELECT * FROM orders"), "The first 500 rows"),
        "wrong-sql": ("sql?q=SELECT+x+FROM+orders", "The query has failed"),
    }
    with visitor(browser, cluster, cluster.admin) as page:
        for name, (path, text) in pages.items():
            assert page.goto(path).status == 200 and text in look(page, name), name
        page.goto("")
        page.keyboard.press("Tab")
        expect(page.get_by_role("link", name="Skip to the content")).to_be_focused()


def test_records_are_browsed_and_skew_and_reverts_are_shown(browser, cluster):
    create_people(cluster.online, "crew")
    cluster.online.call("BatchWriteRecord", entries=[person("crew", id=id) for id in range(2, 61)])
    cluster.online.granary("feature-service", "create", "shifts", "--with=crew:trips")
    cluster.online.granary("feature-service", "log", "shifts", "100%")
    since = f"{datetime.datetime.now(datetime.timezone.utc):%Y-%m-%dT%H:%M:%S.%fZ}"
    cluster.online.call("PutRecord", **person("crew", trips=666))
    cluster.online.granary("get-features", "--service=shifts", *["id=1", "id=2"] * 50)
    cluster.history.granary("feature-group", "revert", "crew", "--written-between", since, "now", "--apply")
    cluster.history.granary("feature-service", "skew", "shifts")
    with visitor(browser, cluster, cluster.admin) as page:
        assert "shifts@1 has skew: 50% of its answers differ from a training set (most frequent cause: correction)" in look(page, "skew-found")
        page.goto("services")
        assert "shifts\tno baseline\t50%" in look(page, "skew-listed")
        page.get_by_label("Search groups, features and services").fill("shif")
        with page.expect_navigation():
            page.keyboard.press("Enter")
        follow(page, "shifts")
        assert re.search(r"50 of 100 answers.*trips\s+50\S*\s+correction", look(page, "skew"), re.DOTALL)
        with page.expect_navigation():
            page.get_by_role("region", name="Skew").get_by_role("link").click()
        assert "666" in page.inner_text("tbody"), "the example is a row of the log"
        page.goto("groups/crew")
        follow(page, "Browse the records")
        look(page, "records")
        first = page.locator("tbody th").all_text_contents()
        follow(page, "Next")
        assert sorted(map(int, first + page.locator("tbody th").all_text_contents())) == list(range(1, 61))
        page.goto("groups/crew/record?id=1")
        look(page, "reverted")
        assert [("666" in row, "reverted" in row) for row in page.locator("tr.reverted").all_text_contents()] == [(True, True)]
        page.goto("groups/crew?update")
        follow(page, "List the reverted events")
        assert [("666" in row) for row in page.locator("tbody tr").all_text_contents()] == [True]
        follow(page, "Jobs")
        assert f"Took back 1 event of 1 record, written from {since[:19]}" in look(page, "jobs")
    cluster.history.granary("sql", "SELECT max(trips) FROM crew")
    usage = lambda: cluster.history.granary("feature-group", "usage", "crew")
    wait_until(lambda: re.search(r"query\s+admin\s+1\s", usage()), 30, "the usage")
    assert "unused: city, salary" in usage(), "the console's reads are no use"


def test_a_service_shows_the_results_of_its_expressions(browser, cluster):
    create_people(cluster.online, "guests")
    cluster.online.call("PutRecord", **person("guests", trips=6))
    cluster.online.call("Define", sql="""CREATE FEATURE SERVICE fares (price Fractional, stops List<String>) AS
        SELECT guests.trips * request.price AS total, cardinality(request.stops) AS legs""")
    with visitor(browser, cluster, cluster.admin) as page:
        page.goto("services/fares?key.id=1&input.price=1.5&input.stops=a,b")
        assert "total\t9.0\nlegs\t2" in look(page, "expressions")
        page.goto("services/fares?key.id=1&input.price=much")
        assert "They cannot be computed" in page.inner_text("main")


def test_pages_with_2000_features(browser, cluster):
    names = [f"feature_{index}" for index in range(2_000)]
    features = [f"--feature={name}:Fractional" for name in names]
    cluster.online.granary("feature-group", "create", "wide", "--record-identifier=id", "--event-time=at", *features)
    values = dict(zip(names, numpy.random.default_rng(1).normal(size=(2_000, 120))))
    rows = polars.DataFrame({"id": [str(row) for row in range(120)], "at": "2024-01-01T00:00:00Z", **values})
    rows.write_parquet(cluster.directory / "wide.parquet")
    cluster.history.granary("load", "wide", cluster.directory / "wide.parquet", "--online")
    cluster.history.granary("feature-group", "check", "wide")
    with visitor(browser, cluster, cluster.admin) as page:
        page.goto("groups/wide")
        assert "1 to 100 of 2,002" in look(page, "wide")
        page.get_by_label("Name or description").fill("_1999")
        follow(page, "Search")
        follow(page, "feature_1999")
        assert "Written values" in look(page, "wide-feature")
        page.goto("groups/wide/record?id=7")
        follow(page, "Next")
        assert "feature_150" in look(page, "wide-record")


def test_pages_have_the_permissions_of_the_visitor(browser, cluster, orders):
    create_people(cluster.online, "people")
    cluster.online.granary("feature-group", "expect", "people", f"salary <= {SALARY}")
    cluster.history.granary("feature-group", "check", "people")
    policy = """permit (principal == User::"analyst", action in [Action::"Read", Action::"Describe"], resource);
        forbid (principal, action, resource == Feature::"people/salary");
        forbid (principal, action, resource == FeatureGroup::"orders");"""
    cluster.online.call("PutPolicy", name="analysts", text=policy)
    analyst = cluster.query.client(cluster.analyst)
    wait_until(lambda: analyst.http("GET", "/-/console/cluster")[0] == 403, 30, "the policy is pushed")
    with visitor(browser, cluster, cluster.analyst) as page:
        assert "people" in page.inner_text("main") and "orders" not in page.inner_text("main")
        for path in ["groups/people/record?id=1", "groups/people/records"]:
            assert page.goto(path).status == 200
            assert "Lisbon" in page.content() and "salary" not in page.content()
        page.goto("search?q=amount")
        assert "orders" not in page.inner_text("main")
        for path in ["groups/orders", "groups/orders/features/amount", "groups/people/features/salary", "cluster"]:
            assert page.goto(path).status == 403 and "is not authorized" in page.content(), path
        for path in ["services/fraud?key.id=7", "sql?q=SELECT+*+FROM+orders", "access?principal=admin"]:
            assert page.goto(path).status == 200 and "is not authorized" in page.content(), path
        page.goto("training-sets")
        assert "There is none to show" in page.content()
    assert "salary" not in json.dumps(analyst.call("Profile", feature_group="people"))
    statistics = analyst.granary("sql", 'SELECT feature FROM "people$statistics"')
    assert "trips" in statistics and "salary" not in statistics
    with visitor(browser, cluster, cluster.admin) as page:
        page.goto("access?principal=analyst&group=people")
        assert re.search(r"GetRecord\s+allowed\s+statement analysts/\S+ permits it\s+salary is hidden", look(page, "access"))


def test_a_view_shows_its_definition_its_lag_and_its_lineage(browser, cluster, orders):
    cluster.online.call("Define", sql="""CREATE FEATURE VIEW cities AS SELECT city,
  count(*) OVER last ('1h', '90d') AS n,
  avg(amount) FILTER (WHERE items > 1) OVER last ('7d') AS mean
FROM orders GROUP BY city;
CREATE FEATURE SERVICE pricing (amount Fractional) AS SELECT cities.n_1h, request.amount / cities.mean_7d AS surprise""")
    cluster.history.call("RepairFeatureView", name="cities")
    with visitor(browser, cluster, cluster.admin) as page:
        look(page, "groups-with-view")
        follow(page, "orders")
        follow(page, "cities@1, window view")
        text = look(page, "view")
        assert all(part in text for part in ("FILTER (WHERE items > 1)", "ready", "Lag", "orders", "pricing")), text
        follow(page, "pricing@1, feature service")
        assert "request.amount / cities.mean_7d" in look(page, "service-with-expression")
        assert page.goto("groups/cities/features/n_1h").status == 200
        look(page, "view-feature")
        page.goto("groups/cities")
        page.get_by_label("city").fill("Bonn")
        follow(page, "Show the present values")
        assert re.search(r"n_90d\s.*3\d{3}", look(page, "view-values"))


def test_each_version_of_a_scheduled_view_shows_its_own_runs_and_values(browser, cluster, orders):
    def define(value):
        cluster.online.call("Define", sql=f"""CREATE OR REPLACE FEATURE VIEW baskets EVERY '1d' DELAY '90m' WITH (owner = 'growth') AS
SELECT city, {value} AS size FROM orders GROUP BY city;
CREATE OR REPLACE FEATURE SERVICE offers WITH (owner = 'ads') AS SELECT baskets.size, orders.amount""")
        return cluster.history.status("RepairFeatureView", name="baskets")

    assert define("min(items) + 1111") == define("min(items) + 2222") == "OK"
    now = int(datetime.datetime.now().timestamp())
    cluster.history.job("Backfill", name="baskets", from_s=now - 9 * 86_400, to_s=now - 3 * 86_400 - 1)
    assert define("max(items / (items - items))") != "OK"
    pages = {
        "scheduled": ("groups/baskets", r"owner=growth.*baskets@2 current.*baskets@3 not ready.*up to date.*90m.*\+ 2222"),
        "failing": ("groups/baskets%403", r"Why the view is failing.*zero.*no run yet"),
        "runs": ("groups/baskets/runs", r"6 runs with ends from(.*?Z\s+3\s.*? ms\s+orders: \d+\s+backfill){6}"),
        "old-service": ("services/offers?version=1&key.city=Bonn", r"owner=ads.*gets version 2.*size\s+1111"),
        "versioned-services": ("services?q=owner%3Dads", r"offers\s+no baseline\s+not logged\s+2 3 is not ready"),
        "jobs": ("jobs?q=baskets", r"backfill\s+succeeded\s+baskets"),
        "lineage": ("lineage", r"baskets@2\s+scheduled view\s+growth\s+orders\s+offers@2"),
    }
    with visitor(browser, cluster, cluster.admin) as page:
        for name, (path, pattern) in pages.items():
            status, text = page.goto(path).status, look(page, name)
            assert status == 200 and re.search(pattern, text, re.DOTALL), (name, text)
        follow(page, "baskets@1, scheduled view, not current, owner growth")
        page.get_by_label("Look up a record").fill("Bonn")
        follow(page, "Show the record")
        assert page.get_by_role("cell", name="1111", exact=True).count() >= 2, "online and in the history"
        page.goto("cluster")
        expect(page.get_by_text("first=baskets@3")).to_be_visible(timeout=60_000)
    cluster.online.call("DeleteFeatureService", name="offers")
    cluster.online.call("DeleteFeatureGroup", name="baskets")


def test_sessions(browser, cluster):
    identity = cluster.add_key("admin")
    with browser.new_context(base_url=cluster.console) as context:
        page = context.new_page()
        assert page.goto("cluster").status == 401
        sign_in(page, type(identity)(key=(identity.key[0], "wrong")))
        assert "its secret is wrong" in look(page, "sign-in")
        sign_in(page, identity)
        assert page.url.endswith("/cluster") and page.evaluate("document.cookie") == ""
        [cookie] = context.cookies()
        assert identity.key[1] not in cookie["value"]
        header = {"cookie": f"{cookie['name']}={cookie['value']}"}
        assert cluster.history.http("GET", "/-/offline/wait", headers=header)[0] == 401, "it is only for the console"
        shared = cluster.history.http("GET", "/-/console/sql?q=SELECT+6*7", headers=header | {"sec-fetch-site": "cross-site"})
        assert shared[0] == 200 and "comes from another site" in shared[1] and "<td>" not in shared[1]
        cluster.remove_key(identity)
        assert page.reload().status == 401 and "the session has ended" in page.content()
        sign_in(page, cluster.issuer.identity("alice"))
        follow(page, "Sign out sso:alice")
        assert context.cookies() == []


def test_the_cluster_page_updates_itself(browser, cluster):
    """It stops a node, so it is the last test."""
    with visitor(browser, cluster, cluster.admin) as page:
        page.goto("cluster")
        expect(page.get_by_text("No problems")).to_be_visible(timeout=60_000)
        assert "No problems" in look(page, "cluster")
        cluster.nodes[2].kill()
        expect(page.get_by_text("node 3 does not respond")).to_be_visible(timeout=60_000)
        assert "would have 1 of 3 replicas up to date" in look(page, "cluster-with-a-problem")
