"""A client that never retries: every failed request counts, and every acknowledgement is remembered.

Writers count up, each in a record of its own, inserters add new records, and readers know what was acknowledged when
they asked. All speak SageMaker's protocol over connections that they keep. A client opens a new connection only if the
last response said `Connection: close`, or if the old one was closed before the request was sent.
"""

import asyncio
import collections
import dataclasses
import datetime
import json
import random
import threading
import time

# Longer than the timeout of the routers (`router.request_timeout`), which should answer first.
REQUEST_TIMEOUT_S = 30
# How long a client may wait for a success while a node stops, cleanly or not. An election needs a part of it.
LONGEST_GAP_S = 10
FIRST_EVENT_TIME = 1_700_000_000
READS_OF_NEW_RECORDS = 0.25


def clock():
    return datetime.datetime.now(datetime.UTC).strftime("%H:%M:%S.%f")[:-3]


class RequestFailed(Exception):
    pass


class Connection:
    """HTTP/1.1 with one request at a time. Any error ends the TCP connection; the next request opens another."""

    def __init__(self, host, port, authorization, tls):
        self.host, self.port, self.authorization, self.tls = host, port, authorization, tls
        self.reader = self.writer = None

    async def request(self, method, path, body=b""):
        """The body of a response with status 200."""
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                status, answer = await self.exchange(method, path, body)
        except (OSError, EOFError, TimeoutError) as error:
            self.close()
            raise RequestFailed(type(error).__name__) from error
        if status != 200:
            raise RequestFailed(f"status {status}: {answer[:200].decode(errors='replace')}")
        return answer

    async def exchange(self, method, path, body):
        if self.reader is None or self.reader.at_eof():
            self.close()
            self.reader, self.writer = await asyncio.open_connection(self.host, self.port, ssl=self.tls)
        head = (f"{method} {path} HTTP/1.1\r\nhost: {self.host}\r\nauthorization: {self.authorization}\r\n"
                f"content-length: {len(body)}\r\n\r\n")
        self.writer.write(head.encode() + body)
        status, *lines = (await self.reader.readuntil(b"\r\n\r\n")).decode().lower().split("\r\n")
        headers = dict(line.split(": ", 1) for line in lines if line)
        answer = await self.reader.readexactly(int(headers.get("content-length", 0)))
        if headers.get("connection") == "close":
            self.close()
        return int(status.split()[1]), answer

    def close(self):
        if self.writer:
            self.writer.close()
        self.reader = self.writer = None


@dataclasses.dataclass
class Record:
    """What the client knows of a record whose value only grows."""

    acknowledged: int = 0
    attempted: int = 0


@dataclasses.dataclass
class Failure:
    """A request that failed. `began` is a time of `time.monotonic`, and `ended` the time of day."""

    began: float
    ended: str
    operation: str
    key: str
    reason: str


@dataclasses.dataclass(order=True)
class Gap:
    """A time without a success, for one client."""

    seconds: float
    operation: str
    key: str
    until: str

    def __str__(self):
        return f"{self.seconds:.1f} s, {self.operation} {self.key}, until {self.until}"


class Load:
    """Clients on an event loop in a thread of its own, from `with` until `stop`."""

    def __init__(self, address, group, authorization, tls, writers=12, inserters=2, readers=12, pause=0.5,
                 target_stores=None):
        host, port = address.rsplit(":", 1)
        self.connect = lambda: Connection(host, int(port), authorization, tls)
        self.group, self.pause = group, pause
        # Without it, writes are for both stores.
        self.target_stores = target_stores
        self.requests = 0
        self.failures = []
        self.stale_reads = []
        self.gaps = []
        self.durations = []
        # Several loads may use one feature group.
        self.name = f"{time.time_ns() // 10**6 % 10**8}"
        self.counters = {f"{self.name}-writer-{number}": Record() for number in range(writers)}
        self.inserted = []
        self.inserters, self.readers = inserters, readers
        # Each put is a key and a value; the offline store has each acknowledged one once.
        self.acknowledged, self.attempted = set(), set()
        # When each put was acknowledged, as a time of `time.monotonic`.
        self.acknowledged_at = {}
        self.stopping = False
        self.error = None
        self.thread = threading.Thread(target=self.run, name="load")

    def __enter__(self):
        self.thread.start()
        return self

    def __exit__(self, *_):
        self.stop()

    def stop(self):
        self.stopping = True
        self.thread.join()
        if self.error:
            raise self.error

    def run(self):
        try:
            asyncio.run(self.run_clients())
        except BaseException as error:  # the thread that calls `stop` raises it
            self.error = error

    async def run_clients(self):
        async with asyncio.TaskGroup() as clients:
            for key in self.counters:
                clients.create_task(self.write(key))
            for number in range(self.inserters):
                clients.create_task(self.insert(number))
            for number in range(self.readers):
                clients.create_task(self.read(list(self.counters)[number % len(self.counters)]))

    async def write(self, key):
        connection, record = self.connect(), self.counters[key]
        async for timer in self.turns("put", key):
            await self.put(connection, timer, key, record)
        connection.close()

    async def insert(self, number):
        connection, count = self.connect(), 0
        async for timer in self.turns("insert", f"{self.name}-inserter-{number}"):
            key, record = f"{self.name}-inserted-{number}-{count}", Record()
            count += 1
            await self.put(connection, timer, key, record)
            if record.acknowledged:
                self.inserted.append(key)
        connection.close()

    async def put(self, connection, timer, key, record):
        record.attempted += 1
        value = record.attempted
        self.attempted.add((key, value))
        features = {"id": key, "value": value, "event_time": FIRST_EVENT_TIME + value}
        body = {"Record": [{"FeatureName": name, "ValueAsString": str(text)} for name, text in features.items()]}
        if self.target_stores:
            body["TargetStores"] = self.target_stores
        if await timer.request(connection, "PUT", f"/FeatureGroup/{self.group}", json.dumps(body).encode()) is not None:
            record.acknowledged = value
            self.acknowledged.add((key, value))
            self.acknowledged_at[key, value] = time.monotonic()

    async def read(self, key):
        connection = self.connect()
        async for timer in self.turns("get", key):
            if self.inserted and random.random() < READS_OF_NEW_RECORDS:
                await self.get(connection, timer, random.choice(self.inserted), Record(1, 1))
            else:
                await self.get(connection, timer, key, self.counters[key])
        connection.close()

    async def get(self, connection, timer, key, record):
        """Reads a record, which must not be older than what was acknowledged before."""
        expected = record.acknowledged
        path = f"/FeatureGroup/{self.group}?RecordIdentifierValueAsString={key}"
        answer = await timer.request(connection, "GET", path)
        if answer is None:
            return
        features = json.loads(answer).get("Record", [])
        value = next((int(feature["ValueAsString"]) for feature in features if feature["FeatureName"] == "value"), 0)
        if not expected <= value <= record.attempted:
            self.stale_reads.append(f"{clock()} {key}: read {value}, acknowledged {expected}")

    async def turns(self, operation, key):
        """Lets a client make a request now and then, until the load stops."""
        timer = Timer(self, operation, key)
        while not self.stopping:
            began = time.monotonic()
            yield timer
            await asyncio.sleep(max(0, began + self.pause * random.uniform(0.5, 1.5) - time.monotonic()))
        timer.end_gap()

    def serve_more(self, requests=300, seconds=120):
        """Waits until so many more requests were made."""
        goal, deadline = self.requests + requests, time.monotonic() + seconds
        while self.requests < goal:
            assert self.thread.is_alive(), "the load has ended"
            assert time.monotonic() < deadline, f"no {requests} requests in {seconds} s"
            time.sleep(0.05)  # the poll interval of a bounded wait

    def read_back(self):
        """Reads every record that has an acknowledged put, after the load has stopped."""
        assert not self.thread.is_alive(), "the load still runs"
        records = {**self.counters, **{key: Record(1, 1) for key in self.inserted}}
        keys = collections.deque(key for key, record in records.items() if record.acknowledged)

        async def read_some():
            connection, timer = self.connect(), Timer(self, "read back", "all")
            while keys:
                key = keys.popleft()
                await self.get(connection, timer, key, records[key])
            connection.close()

        async def read_all():
            await asyncio.gather(*(read_some() for _ in range(8)))

        asyncio.run(read_all())

    def __str__(self):
        durations = sorted(self.durations) or [0]
        quantile = lambda part: durations[int(part * (len(durations) - 1))] * 1000
        lines = [
            f"{self.requests} requests, {len(self.failures)} failed, {len(self.stale_reads)} stale reads; "
            f"p50 {quantile(0.5):.0f} ms, p99 {quantile(0.99):.0f} ms, longest {quantile(1):.0f} ms",
            f"longest time without a success: {max(self.gaps)}",
        ]
        times = collections.defaultdict(list)
        for failure in self.failures:
            times[failure.operation, failure.reason].append(failure.ended)
        lines += [f"{len(when)} of {operation} from {when[0]} to {when[-1]}: {reason}"
                  for (operation, reason), when in times.items()]
        return "\n".join(lines[:20] + self.stale_reads[:20])


class Timer:
    """Counts and times the requests of one client."""

    def __init__(self, load, operation, key):
        self.load, self.operation, self.key = load, operation, key
        self.last_success = time.monotonic()

    async def request(self, connection, *request):
        """The body of the response, or `None` if the request failed."""
        began = time.monotonic()
        try:
            answer = await connection.request(*request)
        except RequestFailed as failure:
            self.load.failures.append(Failure(began, clock(), self.operation, self.key, str(failure)))
            return None
        finally:
            self.load.requests += 1
            self.load.durations.append(time.monotonic() - began)
        self.end_gap()
        return answer

    def end_gap(self):
        now = time.monotonic()
        self.load.gaps.append(Gap(now - self.last_success, self.operation, self.key, clock()))
        self.last_success = now
