"""A link to a port, which is slow, or can be cut for one process without a firewall."""

import contextlib
import os
import pathlib
import select
import socket
import socketserver
import time

from brokers import Serving


class Link(Serving, socketserver.TCPServer):
    """Passes connections on to the port `target`. While `cut_pid` is set, that process loses its connections, and gets no new ones."""

    request_queue_size = 128

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            with socket.create_connection(("127.0.0.1", self.server.target)) as target:
                peers, checked_pid = {self.request: target, target: self.request}, None
                for end in peers:
                    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                while readable := select.select([*peers], [], [])[0]:
                    if (pid := self.server.cut_pid) not in (None, checked_pid) and owns(checked_pid := pid, self.client_address[1]):
                        return
                    for end in readable:
                        if not (data := end.recv(1 << 16)):
                            return
                        self.server.delay(len(data))
                        peers[end].sendall(data)

    def __init__(self, target):
        super().__init__(("127.0.0.1", 0), self.Handler)
        self.target, self.cut_pid = target, None
        self.serve()
        self.address = f"127.0.0.1:{self.port}"

    def delay(self, length):
        pass


class SlowLink(Link):
    def __init__(self, target, bytes_per_second):
        self.bytes_per_second = bytes_per_second
        super().__init__(target)

    def delay(self, length):
        time.sleep(length / self.bytes_per_second)


def owns(pid, port):
    """Whether a process has a TCP socket with this local port."""
    rows = [line.split() for line in pathlib.Path("/proc/net/tcp").read_text().splitlines()]
    sockets = {f"socket:[{row[9]}]" for row in rows if row[1].endswith(f":{port:04X}")}
    for descriptor in pathlib.Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            if os.readlink(descriptor) in sockets:
                return True
    return False
