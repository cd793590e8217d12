"""Runs a program on a pseudo-terminal, as a person would."""

import fcntl
import os
import re
import select
import struct
import subprocess
import termios

WIDTH, HEIGHT = 80, 24
SILENCE_SECONDS_MAX = 240


class Terminal:
    """`with` kills the program if the program has not ended."""

    def __init__(self, command, environment, width=WIDTH):
        self.device, child = os.openpty()
        fcntl.ioctl(child, termios.TIOCSWINSZ, struct.pack("4H", HEIGHT, width, 0, 0))
        # Only a controlling terminal turns Ctrl-C into a signal.
        self.process = subprocess.Popen(
            command, stdin=child, stdout=child, stderr=child, env={**environment, "TERM": "xterm"},
            start_new_session=True, preexec_fn=lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0))
        os.close(child)
        self.unread = b""

    def type(self, keys):
        os.write(self.device, keys.encode())

    def expect(self, pattern):
        """Waits for a regular expression, and returns the output up to the end of the match."""
        while not (found := re.search(pattern.encode(), self.unread)):
            assert self._read(), f"the program has ended without {pattern!r}: {self.unread}"
        return self._take(found.end())

    def finish(self):
        """Waits for the end of the program, and returns the exit code and the rest of the output."""
        while self._read():
            pass
        return self.process.wait(SILENCE_SECONDS_MAX), self._take(len(self.unread))

    def _take(self, size):
        taken, self.unread = self.unread[:size], self.unread[size:]
        return taken.decode().replace("\r\n", "\n")

    def _read(self):
        assert select.select([self.device], [], [], SILENCE_SECONDS_MAX)[0], f"no output after {self.unread}"
        try:
            more = os.read(self.device, 65_536)
        except OSError:  # Linux reports the end as an error.
            more = b""
        self.unread += more
        return bool(more)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()
        os.close(self.device)
