"""A cluster that the last release has created is upgraded while it serves.

GRANARY_PREVIOUS names the binary of that release, which the lane `upgrade` builds. Without the variable, this build
replaces itself. `test_upgrade.py` upgrades a cluster that has every kind of state; here the catalog changes and
replicas fall behind while the builds are mixed.
"""

import base64
import os
import shutil
import signal

import pytest
import secured
from restores import PATIENCE, Ledger, Sites
from servers import binary, wait_until

# Logs are compacted so soon that a node that was down may need a snapshot from the other build.
SETTINGS = {"node.snapshot_after_entries": 20, "compactor.flush_interval": "200ms"}
# A write id counts within its group, and makes a retry harmless.
WRITE_ID = base64.b64encode(bytes(range(16))).decode()


def create_group(site, name):
    site.call("CreateFeatureGroup", **secured.definition(name))
    site.call("PutRecord", **secured.person(name, id=1, trips=7), write_id=WRITE_ID)


def replace(site, ledger, process):
    """Each write of `write_all` is retried until it is acknowledged, also while a node is down."""
    assert process.stop(signal.SIGTERM) == 0
    if process is not site.router:
        ledger.write_all(site)
    process.program = binary()
    process.start()
    ledger.write_all(site)


def test_processes_of_the_last_release_are_replaced_one_by_one_and_lose_no_write(tmp_path):
    with Sites(tmp_path) as sites:
        # The gRPC client learns the methods from the first cluster, and the previous build may lack some.
        if not secured.METHODS:
            (tmp_path / "methods").mkdir()
            with secured.Cluster(tmp_path / "methods", ["dev"]) as cluster:
                cluster.start()

        site, ledger, groups = sites("site", nodes=3, settings=SETTINGS), Ledger(), []
        for process in site.processes:
            process.program = binary(os.environ.get("GRANARY_PREVIOUS"))
        site.create()
        ledger.write_all(site)

        # The order of docs/operations/running.md.
        for number, process in enumerate([*site.nodes, site.compactor, site.query, site.router]):
            replace(site, ledger, process)
            groups.append(f"group_{number}")
            create_group(site, groups[-1])
            ledger.check(site.connect())

        for group in groups:
            assert site.values(group, [1]) == {1: 7}
            assert site.events(group) == [(1, 7)]

        def has_newest_cluster_version():
            cluster = site.command("cluster", "nodes", site.seeds_flag)
            return {it["supported_version"] for it in cluster["nodes"]} == {cluster["cluster_version"]}

        wait_until(has_newest_cluster_version, PATIENCE, "the cluster version has risen")
        site.wait_until_healthy()
        site.wait_for_backup()
        assert site.backup("verify")["is_newest_state_proven"]


@pytest.mark.skipif("GRANARY_PREVIOUS" not in os.environ, reason="needs a release that allowed everything")
def test_the_keys_of_a_cluster_without_policies_keep_their_rights_by_a_policy(tmp_path):
    with secured.Cluster(tmp_path, ["dev"]) as cluster:
        dev, old = cluster.router, cluster.add_key("old")
        cluster.start(cluster.authentication).router.stop()
        shutil.rmtree(dev.data_dir)
        shutil.rmtree(tmp_path / "lake")
        dev.program = binary(os.environ["GRANARY_PREVIOUS"])
        secured.create_people(dev.start().client(old), "people")
        dev.stop()

        dev.program = binary()
        admin = dev.start().client(cluster.admin)

        def get(key):
            return dev.client(key).status("GetRecord", feature_group="people", record_identifier="1")

        assert get(old) == "OK"
        wait_until(lambda: "before-upgrade" in admin.granary("access", "list"), PATIENCE, "the policy is stored")
        assert [get(old), get(cluster.add_key("new"))] == ["OK", "PERMISSION_DENIED"]
        admin.granary("access", "delete", "before-upgrade", "--yes")
        dev.stop()
        dev.start()
        assert get(old) == "PERMISSION_DENIED"
