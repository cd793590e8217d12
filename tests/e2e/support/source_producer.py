"""A producer whose list of sent messages is the oracle for a source's history, records, windows, rejected messages and subscribers."""

import collections
import concurrent.futures
import contextlib
import itertools
import threading

from source_commands import Commands

PARTITIONS, CARDS = 4, 12
DEFINITIONS = """CREATE FEATURE GROUP payments (card Integral KEY, n Integral);
    CREATE FEATURE VIEW cards AS
    SELECT card, count(*) OVER last ('1d') AS events, sum(n) OVER last ('1d') AS total FROM payments GROUP BY card"""


class Producer:
    """The group has no event time. So the order of the messages decides what is served, and a window counts a repeated write."""

    def __init__(self, brokers):
        self.brokers, self.topic = brokers, brokers.create_topic(PARTITIONS)
        self.client, self.numbers = brokers.producer(**{"enable.idempotence": True}), itertools.count()
        self.good, self.early, self.broken = [], {}, set()

    def send(self, rounds=1, size=20):
        """Each round sends `size` messages to each partition. One has a field that the source does not know yet, and one is no JSON."""
        for partition in [*range(PARTITIONS)] * rounds:
            cards = range(partition, CARDS, PARTITIONS)
            values = [{"card": cards[n % len(cards)], "n": n} for n in itertools.islice(self.numbers, size - 1)]
            early = values.pop() | {"card": CARDS + partition, "note": "new"}
            *_, early_place, broken_place = self.brokers.send(self.topic, [*values, early, b"{"], self.client, partition=partition)
            self.good += values
            self.early[early_place] = early
            self.broken.add(broken_place)

    @contextlib.contextmanager
    def sending(self):
        def run():
            while not stop.wait(0.5):
                self.send()

        stop = threading.Event()
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            running = pool.submit(run)
            try:
                yield
            finally:
                stop.set()
            running.result()

    def check(self, site):
        granary = Commands(site)
        assert granary.numbers("payments") == sorted(it["n"] for it in self.good)
        rejected = granary.sql('SELECT "partition", "offset" FROM latest(payments_in_rejected)')
        assert sorted((it["partition"], it["offset"]) for it in rejected) == sorted([*self.early, *self.broken])
        numbers, served = collections.defaultdict(list), {}
        for value in sorted(self.good, key=lambda it: it["n"]):
            numbers[value["card"]].append(value["n"])
        granary.run("feature-view", "wait", "cards")
        for card in numbers:
            features = {it["name"]: it["value"] for group in ("payments", "cards") for it in site.get(group, card)["record"]}
            served[card] = tuple(int(*features[name].values()) for name in ("n", "events_1d", "total_1d"))
        assert served == {card: (it[-1], len(it), sum(it)) for card, it in numbers.items()}
        copy = granary.run("tail", "payments", "--from-beginning", "--until-caught-up")
        assert sorted(it["n"] for it in copy) == sorted(it["n"] for it in self.good)
