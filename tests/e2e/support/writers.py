"""Writers for the tests that kill a server under load."""

import threading

from botocore.exceptions import BotoCoreError, ClientError
from users import record

KEYS = 40
KILLS = 3


class Load:
    """Writers that remember what was acknowledged, and what may or may not have been written."""

    def __init__(self, server, group):
        self.server = server
        self.group = group
        self.lock = threading.Lock()
        self.acknowledged = {}
        self.unknown = set()
        self.count = 0

    def run(self, worker, round_number, stop):
        runtime = self.server.client("sagemaker-featurestore-runtime", retries=1)
        number = 0
        while not stop.is_set():
            number += 1
            user, trips = f"{worker}-{number % KEYS}", f"{round_number + 1}{number:06d}"
            event_time = f"20{20 + round_number}-01-01T00:{number // 60 % 60:02d}:{number % 60:02d}.{number:06d}Z"
            try:
                runtime.put_record(
                    FeatureGroupName=self.group,
                    Record=record(user_id=user, trips=trips, event_time=event_time),
                )
            except (BotoCoreError, ClientError):
                with self.lock:
                    self.unknown.add((user, trips))
                if stop.wait(0.01):
                    return
                continue
            with self.lock:
                self.acknowledged[(user, trips)] = event_time
                self.count += 1
