"""A TCP proxy that behaves like a Kubernetes Service while the machine of one of its routers is lost.

Socket filters of Linux drop the packets, so the client gets no acknowledgement and no reset. They need no privileges.
"""

import contextlib
import ctypes
import socket
import struct
import threading
import time
from pathlib import Path

SO_ATTACH_FILTER = 26
SYN_SENT = "02"
# Instructions of classic BPF.
LOAD_SOURCE_PORT, DROP, ACCEPT = (0x28, 0, 0, 0), (0x06, 0, 0, 0), (0x06, 0, 0, 0xFFFFFFFF)
JUMP_IF_EQUAL = 0x15


def attach(target: socket.socket, *program: tuple[int, int, int, int]) -> None:
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *instruction) for instruction in program))
    target.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", len(program), ctypes.addressof(code)))


class Balancer:
    def __init__(self, backend: str) -> None:
        self._backend = ("127.0.0.1", int(backend.rpartition(":")[2]))
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._port = self._listener.getsockname()[1]
        self._sockets: list[socket.socket] = []
        self._silenced: set[socket.socket] = set()
        self._is_closed = False
        self.endpoint = f"http://127.0.0.1:{self._port}"
        #: The source ports of the attempts to connect that hang for ever.
        self.hanging: set[int] = set()
        #: Seconds by which all bytes are delayed in each direction.
        self.delay = 0.0
        self.lose_machine_after_bytes = float("inf")
        threading.Thread(target=self._accept, daemon=True).start()

    def lose_machine(self, attempts: int) -> None:
        """Silences the open connections, and so many of the next attempts to connect."""
        self._silenced.update(self._sockets)
        for target in [self._listener, *self._sockets]:
            attach(target, DROP)
        threading.Thread(target=self._recover_after, args=[attempts], daemon=True).start()

    def freeze_process(self) -> None:
        """The open connections get no more responses, but the kernel still acknowledges."""
        self._silenced.update(self._sockets)

    def close(self) -> None:
        self._is_closed = True
        for target in [self._listener, *self._sockets]:
            with contextlib.suppress(OSError), target:
                # A reset, because a silenced socket cannot complete an orderly close.
                target.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                target.shutdown(socket.SHUT_RDWR)

    def _recover_after(self, attempts: int) -> None:
        while len(self.hanging) < attempts and not self._is_closed:
            for line in Path("/proc/net/tcp").read_text().splitlines() + _ipv6_sockets():
                _, local, remote, state, *_ = line.split()
                if state == SYN_SENT and remote.endswith(f":{self._port:04X}"):
                    self.hanging.add(int(local[-4:], 16))
            time.sleep(0.02)
        drops = [step for port in self.hanging for step in ((JUMP_IF_EQUAL, 0, 1, port), DROP)]
        with contextlib.suppress(OSError):
            attach(self._listener, LOAD_SOURCE_PORT, *drops, ACCEPT)

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                pair = [self._listener.accept()[0], socket.create_connection(self._backend)]
                self._sockets += pair
                for direction in (pair, pair[::-1]):
                    threading.Thread(target=self._copy, args=direction, daemon=True).start()

    def _copy(self, source: socket.socket, target: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                time.sleep(self.delay)
                if target in self._silenced:
                    return
                target.sendall(data)
                self.lose_machine_after_bytes -= len(data)
                if self.lose_machine_after_bytes < 0:
                    self.lose_machine_after_bytes = float("inf")
                    self.lose_machine(attempts=1)


def _ipv6_sockets() -> list[str]:
    table = Path("/proc/net/tcp6")
    return table.read_text().splitlines() if table.exists() else []
