"""kill -9 under load, then what was acknowledged must be there: online by boto3, offline by another engine."""

import concurrent.futures
import pathlib
import threading

import deltalake

from servers import Server, wait_until
from users import create_users
from writers import KILLS, Load

GROUP = "crash-users"


def committed_rows(server):
    tables = list(pathlib.Path(server.data_dir).rglob("_delta_log"))
    rows = []
    for log in tables:
        if GROUP in str(log):
            try:
                table = deltalake.DeltaTable(str(log.parent))
            except deltalake.exceptions.TableNotFoundError:
                continue  # its directory is there, its first commit not yet
            table = table.to_pyarrow_table(columns=["user_id", "trips", "is_deleted"])
            rows += [(row["user_id"], str(row["trips"])) for row in table.to_pylist()]
    return rows


def test_nothing_acknowledged_is_lost_or_doubled(tmp_path):
    with Server(tmp_path) as server:
        create_users(server.client("sagemaker"), GROUP)
        load = Load(server, GROUP)
        for round_number in range(KILLS):
            stop = threading.Event()
            with concurrent.futures.ThreadPoolExecutor(4) as pool:
                workers = [pool.submit(load.run, worker, round_number, stop) for worker in range(4)]
                goal = load.count + 200
                wait_until(lambda: load.count >= goal, 120, "200 acknowledged puts")
                server.kill()
                stop.set()
                for worker in workers:
                    worker.result()
            server.start()

        newest = {}
        for (user, trips), event_time in load.acknowledged.items():
            newest[user] = max(newest.get(user, ("", "")), (event_time, trips))
        maybe = {user: {trips for other, trips in load.unknown if other == user} for user in newest}
        runtime = server.client("sagemaker-featurestore-runtime")
        for user, (event_time, trips) in newest.items():
            answer = runtime.get_record(FeatureGroupName=GROUP, RecordIdentifierValueAsString=user)
            values = {value["FeatureName"]: value["ValueAsString"] for value in answer["Record"]}
            assert values["trips"] == trips or values["trips"] in maybe[user], (user, values, trips)
            assert values["event_time"] >= event_time

        acknowledged = set(load.acknowledged)
        wait_until(lambda: acknowledged <= set(committed_rows(server)), 60, "every acknowledged event offline")
        rows = committed_rows(server)
        assert len(rows) == len(set(rows)), "an event stands twice in the offline table"
        assert set(rows) <= acknowledged | load.unknown, "the offline table holds what nobody put"
        assert server.stop() == 0
