"""Lineage over gRPC, on the command line and as a picture, compared with the graph that the test has defined."""

import itertools
import json
import random
import re
from xml.etree import ElementTree

import pytest

from secured import Cluster, Identity, create_people

CITIES = "CREATE OR REPLACE FEATURE VIEW cities AS SELECT city, count(*) OVER last ({}) AS n FROM users GROUP BY city;"
SERVICE = "CREATE OR REPLACE FEATURE SERVICE users WITH (owner = 'risk') AS SELECT cities.n_1h, ranks.place;"
SCHEDULED = """
    CREATE FEATURE VIEW wages EVERY '7d' AS SELECT city, max(salary) AS top FROM users GROUP BY city;
    CREATE FEATURE VIEW ranks EVERY '7d' KEY (city) AS SELECT city, rank() OVER (ORDER BY top) AS place FROM wages;"""
INPUTS = {
    "group:labels": [], "group:users": [],
    "view:cities@1": ["group:users"], "view:cities@2": ["group:users"],
    "view:wages@1": ["group:users"], "view:ranks@1": ["view:wages@1"],
    "service:users@1": ["view:cities@1", "view:ranks@1"], "service:users@2": ["view:cities@2", "view:ranks@1"],
    "training-set:march": ["service:users@1", "group:labels"],
}


@pytest.fixture(scope="module")
def api(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("lineage"), ["dev"]) as cluster:
        api = cluster.start().router.client(Identity())
        for group in ("users", "labels"):
            create_people(api, group)
        api.granary("define", CITIES.format("'1h'") + SCHEDULED + SERVICE)
        spine = "SELECT city, now() AS cut FROM labels"
        api.granary("training-set", "--spine", spine, "--cut-off=cut", "--service=users", "--name=march")
        api.granary("define", CITIES.format("'1h', '2h'") + SERVICE)
        yield api


def edges_of(inputs):
    return sorted((upstream, node) for node in inputs for upstream in inputs[node])


def upstream_of(node):
    return {node}.union(*map(upstream_of, INPUTS[node]))


def pairs(lineage):
    return sorted((edge["upstream"], edge["downstream"]) for edge in lineage["edges"])


def test_a_name_selects_what_is_upstream_and_downstream(api):
    names = {node: {node.split(":")[1], re.split("[:@]", node)[1]} for node in INPUTS}
    for name in set().union(*names.values()):
        selected = {node for node in INPUTS if name in names[node]}
        kept = {node for node in INPUTS if upstream_of(node) & selected}.union(*map(upstream_of, selected))
        lineage = api.call("GetLineage", name=name)
        assert {it["id"]: "is_selected" in it for it in lineage["nodes"]} == {it: it in selected for it in kept}, name
        assert pairs(lineage) == [edge for edge in edges_of(INPUTS) if kept.issuperset(edge)], name
    assert api.status("GetLineage", name="cities@3") == "NOT_FOUND"
    assert api.status("GetLineage", name="cities", kind="feature service") == "NOT_FOUND"
    assert api.status("GetLineage", name="cities", kind="table") == "INVALID_ARGUMENT"


def test_the_command_prints_trees_json_and_dot(api):
    lineage = json.loads(api.granary("lineage", "--output=json"))
    order = [node["id"] for node in lineage["nodes"]]
    assert pairs(lineage) == edges_of(INPUTS) and all(order.index(a) < order.index(b) for a, b in pairs(lineage))
    assert sorted(re.findall(r'"(.+)" -> "(.+)";', api.granary("lineage", "--dot"))) == edges_of(INPUTS)
    assert api.granary("lineage") == """\
labels (feature group)
└─ march (training set)
users (feature group)
├─ cities@1 (window view, not current)
│  └─ users@1 (feature service, not current, owner risk)
│     └─ march (training set)
├─ cities@2 (window view)
│  └─ users@2 (feature service, owner risk)
└─ wages@1 (scheduled view)
   └─ ranks@1 (scheduled view)
      ├─ users@1 (feature service, not current, owner risk), see above
      └─ users@2 (feature service, owner risk)
"""
    assert api.granary("lineage", "cities@2", "--kind=window view") == """\
cities@2 (window view)
  reads
  └─ users (feature group)
  is read by
  └─ users@2 (feature service, owner risk)
"""


def test_the_picture_of_a_large_store_has_each_edge_and_no_overlaps(api):
    rng, inputs = random.Random(1), dict(INPUTS)
    statements = [f"CREATE FEATURE GROUP g{n} (id String KEY, x{n} Integral) WITH (offline = false)" for n in range(60)]
    for service in range(150):
        groups = rng.sample(range(60), rng.choice([1, 1, 2, 3]))
        features = {f"group:g{n}": f"g{n}.x{n}" for n in groups} | ({} if service % 9 else {"view:wages@1": "wages.top"})
        statements.append(f"CREATE FEATURE SERVICE s{service} AS SELECT {', '.join(features.values())}")
        inputs[f"service:s{service}@1"] = list(features)
    api.call("Define", sql=";".join(statements))
    svg = ElementTree.fromstring(re.search("<svg.*</svg>", api.http("GET", "/-/console/lineage")[1])[0])
    boxes = {a.findtext("text"): [float(a.find("rect").get(it)) for it in ("x", "y", "width", "height")] for a in svg.iter("a")}

    def boxes_near(x, y):
        return [name for name, (left, top, w, h) in boxes.items() if left - 12 <= x <= left + w and top <= y <= top + h]

    drawn = []
    for arrow in svg.find("path").get("d").split("M")[1:]:
        # The start, and where the arrow enters each column.
        [first], *passed, [last] = (boxes_near(int(x), int(y)) for x, y in re.findall(r"(\d+),(\d+)[Hh]", arrow))
        assert not any(passed), "an arrow passes behind a box"
        drawn.append((first, last))
    assert sorted(drawn) == sorted((a.split(":")[1], b.split(":")[1]) for a, b in edges_of(inputs))
    for (x, y, width, height), (next_x, next_y, *_) in itertools.pairwise(sorted(boxes.values())):
        assert x + width < next_x or y + height < next_y
    assert all(0 <= y <= float(svg.get("height")) - height for _, y, _, height in boxes.values())


def test_a_training_set_is_not_from_a_later_service_of_the_same_name(api):
    api.call("DeleteFeatureService", name="users")
    api.call("Define", sql=SERVICE)
    inputs = [a for a, b in pairs(api.call("GetLineage", name="march")) if b == "training-set:march"]
    assert inputs == ["group:labels", "view:cities@1", "view:ranks@1"]


def test_a_serving_log_follows_its_service(api):
    api.call("Define", sql="CREATE FEATURE SERVICE logged AS SELECT wages.top")
    api.call("SetServingLog", feature_service="logged", share=1, feature_group="answers")
    api.call("Define", sql="""CREATE FEATURE VIEW asked EVERY '7d' AS SELECT city, count(*) AS n FROM answers
        WHERE granary_event_time >= $end - interval '7 days' GROUP BY city""")
    path = ["group:users", "view:wages@1", "service:logged@1", "group:answers", "view:asked@1"]
    lineage = api.call("GetLineage", name="answers")
    assert ([node["id"] for node in lineage["nodes"]], pairs(lineage)) == (path, sorted(itertools.pairwise(path)))
    api.call("DeleteFeatureService", name="logged")
    api.call("Define", sql="CREATE FEATURE SERVICE logged AS SELECT wages.top")
    assert pairs(api.call("GetLineage", name="answers")) == [("group:answers", "view:asked@1")]
