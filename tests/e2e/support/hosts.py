"""Hosts in network namespaces of their own, between which packets can be dropped silently. Needs root and `ip`."""

import concurrent.futures
import contextlib
import ctypes
import subprocess
import threading

CLONE_NEWNET = 0x40000000
NOBODY = "02:00:00:00:00:99"


def unshare():
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET) != 0:
        raise PermissionError(ctypes.get_errno(), "create a network namespace")


class Host(concurrent.futures.ThreadPoolExecutor):
    """A thread in a new namespace. What it starts is in there too, and the namespace ends with the last of these."""

    def __init__(self, address=None):
        super().__init__(1)
        self.address, self.thread = address, self.run(threading.get_native_id)
        self.run(unshare)
        self.ip("link set lo up")

    def run(self, function, *arguments, **options):
        return self.submit(function, *arguments, **options).result()

    def ip(self, command):
        self.run(subprocess.run, ["ip", *command.split()], check=True)


class Network(contextlib.ExitStack):
    """Hosts on one switch, which has no way out."""

    def __init__(self, count):
        super().__init__()
        switch = self.enter_context(Host())
        switch.ip("link add switch up type bridge")
        self.hosts = [self.enter_context(Host(f"10.0.0.{number + 1}")) for number in range(count)]
        for number, host in enumerate(self.hosts):
            switch.ip(f"link add port{number} up master switch type veth peer name eth0 netns {host.thread}")
            host.ip(f"address add {host.address}/24 dev eth0")
            host.ip("link set eth0 up")


@contextlib.contextmanager
def cut(host, *others):
    """Each side sends the packets for the other to a card that does not exist."""
    pairs = [pair for other in others for pair in ((host, other), (other, host))]
    for sender, receiver in pairs:
        sender.ip(f"neighbour replace {receiver.address} lladdr {NOBODY} dev eth0 nud permanent")
    yield
    for sender, receiver in pairs:
        sender.ip(f"neighbour delete {receiver.address} dev eth0")
