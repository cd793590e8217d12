"""Runs of scheduled views take effect once: when query services race, are killed, or have a wrong clock."""

import json
import subprocess
import time

import pytest

from secured import TIME, Cluster, definition, person
from servers import paused, wait_until

RECORDS, DAY = 6_000, 86_400
# With this delay, the next daily run is due in half a day, whenever the tests begin.
DELAY_HOURS = (time.gmtime().tm_hour + 12) % 24 or 24
LAST = (int(time.time()) - DELAY_HOURS * 3_600) // DAY * DAY
CLOCK_AHEAD = """
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (result == 0 && clock == CLOCK_REALTIME) time->tv_sec += 120;
    return result;
}
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Has two query services, and the group `people`, in which each person has three times as many trips as the id."""
    with Cluster(tmp_path_factory.mktemp("runs"), (*Cluster.ROLES, "query")) as cluster:
        cluster.start()
        cluster.store, cluster.other = cluster.router.client(cluster.admin), cluster.of("query")[1]
        cluster.store.call("CreateFeatureGroup", **definition("people"))
        people = cluster.directory / "people.csv"
        people.write_text("id,at,trips\n" + "".join(f"{id},{TIME},{3 * id}\n" for id in range(RECORDS)))
        history(cluster).granary("load", "people", people)
        yield cluster


def history(cluster):
    """A new connection, which does not pause after a restart of the query service."""
    return cluster.query.client(cluster.admin)


def define(cluster, view, schedule, records, more=""):
    query = f"SELECT id, sum(trips) + to_unixtime($end)::bigint AS x{more} FROM people WHERE id < {records} GROUP BY id"
    cluster.store.call("Define", sql=f"CREATE FEATURE VIEW {view} {schedule} AS {query}")


def ends(cluster, view, period):
    """Waits for the runs that are due, and returns the ends of all runs, which must have no gap."""
    history(cluster).granary("feature-view", "wait", view)
    (ranged,) = history(cluster).call("ListViewRuns", name=view)["history"]
    return range(int(ranged["first_end_s"]), int(ranged["last_end_s"]) + 1, period)


def check_table(cluster, view, ends, records):
    query = f'SELECT to_unixtime(period_end) AS "end", id, x FROM {view} ORDER BY 1, 2'
    lines = history(cluster).granary("sql", query, "--wait", "--output=json").splitlines()
    rows = [json.loads(line) for line in lines if line.startswith("{")]
    expected = [{"end": end, "id": id, "x": 3 * id + end} for end in ends for id in range(records)]
    assert [row for row in rows if row["end"] <= ends[-1]] == expected, view


def served_ends(cluster, view, records):
    """The ends of the runs whose values are online."""
    keys = [{"record_identifiers": [str(id) for id in range(records)]}]
    selections = [{"feature_group": view, "feature_names": ["x"]}]
    (read,) = cluster.store.call("GetFeatures", keys=keys, selections=selections)["selections"]
    return {int(x) - 3 * id for id, x in enumerate(read["columns"][0]["integers"]["values"])}


def test_runs_that_are_killed_at_each_step_or_missed_take_effect_once(cluster):
    def files(view, pattern):
        return cluster.directory.glob(f"lake/**/{view}-*/data/**/{pattern}")

    def is_being_published(view):
        """The views of earlier attempts are published completely."""
        loaded = sum(sum(node.samples("granary_node_loaded_records_total")) for node in cluster.nodes)
        return loaded > int(view[-1]) * RECORDS

    def kill_when(step, has_reached, more=""):
        """Takes a new view if the runs were complete before the kill."""
        since = time.strftime("%F", time.gmtime(LAST - DAY))
        for view in (f"{step}{attempt}" for attempt in range(5)):
            define(cluster, view, f"EVERY '1d' DELAY '{DELAY_HOURS}h' SINCE '{since}'", RECORDS, more)
            wait_until(lambda: has_reached(view), 120, f"the step of the view {view}", pause=0.002)
            cluster.query.kill()
            was_ready = cluster.store.call("DescribeFeatureGroup", name=view)["view_version"].get("is_ready")
            cluster.query.start()
            if not was_ready:
                return killed.append(view)
        pytest.fail(f"no kill came in time for the step {step}")

    killed = []
    cluster.other.stop()
    # With long rows, each shard gets many pieces.
    kill_when("publishing", is_being_published, ", repeat('x', 3000) AS padding")
    kill_when("committed", lambda view: any('"add"' in it.read_text() for it in files(view, "_delta_log/*.json")))
    kill_when("writing", lambda view: any(files(view, "year=*")))
    define(cluster, "often", "EVERY '2s'", 5)
    first = ends(cluster, "often", 2)[0]
    with paused(*cluster.of("compactor")):
        cluster.store.call("PutRecord", **person("people", id=1, trips=3))
        jobs = history(cluster)
        wait_until(lambda: jobs.call("ListJobs", feature_group="often", only_running=True), 60, "a run that waits")
        kill_when("waiting", lambda view: jobs.call("ListJobs", feature_group=view, only_running=True))
    cluster.other.start()

    for view in killed:
        assert list(ends(cluster, view, DAY)) == [LAST - DAY, LAST]
        assert served_ends(cluster, view, RECORDS) == {LAST}, view
        check_table(cluster, view, [LAST - DAY, LAST], RECORDS)
    due = time.time() // 2 * 2
    # A service's reading of the nodes' clocks is behind by the time that their responses took, at most two seconds.
    wait_until(lambda: ends(cluster, "often", 2)[-1] >= due, 60, "the run that is due")
    made = ends(cluster, "often", 2)
    assert made[0] == first and min(made[-1], *served_ends(cluster, "often", 5)) >= due
    check_table(cluster, "often", made, 5)
    cluster.store.call("DeleteFeatureGroup", name="often")


def test_two_services_that_race_commit_each_run_once(cluster):
    define(cluster, "raced", "EVERY '1s'", 5)
    first, clients = ends(cluster, "raced", 1)[0], [it.client(cluster.admin) for it in cluster.of("query")]
    with paused(*cluster.of("compactor")):
        cluster.store.call("PutRecord", **person("people", id=1, trips=3))
        started = [client.call("Backfill", name="raced", from_s=first - 8, to_s=first) for client in clients]
    assert sum(int(clients[0].ended(job)["runs"].get("runs", 0)) for job in started) == 8
    wait_until(lambda: min(served_ends(cluster, "raced", 5)) >= first + 5, 120, "five more runs")
    check_table(cluster, "raced", range(first - 8, first + 6), 5)
    cluster.store.call("DeleteFeatureGroup", name="raced")


def test_a_service_whose_clock_is_ahead_makes_no_run_early(cluster, tmp_path):
    library = tmp_path / "clock.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, "-xc", "-"], input=CLOCK_AHEAD, text=True, check=True)
    for process in cluster.of("query"):
        process.stop()
    cluster.query.environment["LD_PRELOAD"] = str(library)
    client = cluster.query.start().client(cluster.admin)
    define(cluster, "punctual", "EVERY '1s'", 5)
    first = ends(cluster, "punctual", 1)[0]
    job = client.job("Backfill", name="punctual", from_s=first - 1, to_s=first + 100)
    assert job["state"] == "JOB_STATE_SUCCEEDED" and int(job["updated_at_ms"]) > (time.time() + 60) * 1_000
    wait_until(lambda: min(served_ends(cluster, "punctual", 5)) >= first + 2, 120, "two more runs")
    assert ends(cluster, "punctual", 1)[-1] <= time.time()


def test_the_command_line_applies_at_a_router_and_waits_at_a_query_service(cluster, tmp_path):
    (tmp_path / "all.sql").write_text("""CREATE FEATURE GROUP g (id String KEY);
        CREATE FEATURE VIEW v EVERY '1d' AS SELECT id, count(*) AS n FROM g GROUP BY id""")
    cluster.store.granary("apply", tmp_path, "--wait", "--query-endpoint", cluster.query.endpoint)
    assert cluster.store.call("DescribeFeatureGroup", name="v")["view_version"]["is_ready"]
