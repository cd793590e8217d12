"""Holds jobs in the middle of their work."""

import base64
import contextlib
import queue
from concurrent.futures import ThreadPoolExecutor

from secured import TIME
from servers import wait_until


def rows(records, trips):
    return "id,at,trips\n" + "".join(f"{record},{TIME},{trips}\n" for record in records)


@contextlib.contextmanager
def open_load(observer, client, group):
    """A load whose client has sent rows, and not the commit. Yields its job when `observer` sees that the server has read some rows."""
    messages, text = queue.Queue(), rows(range(60_000), 1).encode()
    messages.put({"options": {"feature_group": group, "load_id": "open"}})
    messages.put({"text": base64.b64encode(text).decode()})

    def receiving():
        jobs = observer.call("ListJobs", feature_group=group, only_running=True).get("jobs", [])
        return next((it for it in jobs if int(it.get("progress", {}).get("done", 0)) > 0), None)

    with ThreadPoolExecutor(1) as pool:
        pool.submit(lambda: list(client.stream("Jobs/Load", iter(messages.get, None))))
        try:
            wait_until(receiving, 60, "rows in the job's progress")
            yield receiving()
        finally:
            messages.put({"commit": True})
            messages.put(None)
