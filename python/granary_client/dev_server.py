"""A local server for notebooks and tests, which ends with the program."""

from __future__ import annotations

import atexit
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping
from importlib import metadata
from pathlib import Path
from typing import Any

from .errors import DevServerError, InvalidRequest

_SUPERVISOR = Path(__file__).with_name("_supervisor.py")
_START_TIMEOUT = 60.0
_STOP_TIMEOUT = 30.0
_ENDPOINT = re.compile(r"^\s*API .*(https?://\S+)$", re.MULTILINE)


def find_binary() -> str:
    """Returns the path of `granary`: from the variable GRANARY, the wheel granary-server, or the PATH, in this order.

    Raises:
        DevServerError: If there is no such program.
    """
    named = os.environ.get("GRANARY")
    if found := shutil.which(named or _binary_of_wheel() or "granary"):
        return found
    if named:
        raise DevServerError(f"the variable GRANARY names no program: {named}")
    raise DevServerError("the program granary is missing: install the wheel granary-server, or set GRANARY to its path")


def _binary_of_wheel() -> str | None:
    """The program that the wheel has installed. A notebook often runs without its environment on the PATH."""
    try:
        files = metadata.files("granary-server") or []
    except metadata.PackageNotFoundError:
        return None
    return next((shutil.which(str(file.locate())) for file in files if file.name == "granary"), None)


def run_command(command: str, *arguments: str, text: str = "") -> Any:
    """Runs a command of `granary` that needs no server, with `text` as its input. Returns its output in JSON."""
    program = [find_binary(), *command.split(), "--output=json", *arguments]
    done = subprocess.run(program, input=text, capture_output=True, encoding="utf-8", check=False)
    if done.returncode != 0:
        # Errors in the arguments are not written as JSON.
        error = done.stderr.partition("\n")[0]
        raise InvalidRequest(json.loads(error)["error"]["message"] if error.startswith("{") else error)
    return json.loads(done.stdout)


class DevServer:
    """A running `granary dev`, on free ports.

    Attributes:
        endpoint: The URL of the API.
        data_dir: The directory with the data and the log, `dev.log`.
    """

    def __init__(self, data_dir: str | os.PathLike[str] | None, settings: Mapping[str, object]) -> None:
        binary = find_binary()
        self.data_dir = Path(data_dir or tempfile.mkdtemp(prefix="granary-dev-")).absolute()
        self.data_dir.mkdir(parents=True, exist_ok=True)
        self._log = (self.data_dir / "dev.log").open("w+b")
        command = [binary, "dev", "--listen", "127.0.0.1:0", "--data-dir", str(self.data_dir)]
        if not (self.data_dir / "dev.json").exists():
            command += ["--shards", "1"]
        command += ["--nodes", "1", *(f"--set={key}={value}" for key, value in settings.items())]
        temporary = "" if data_dir else str(self.data_dir)
        self._process = subprocess.Popen(
            [sys.executable, "-I", str(_SUPERVISOR), temporary, *command],
            # The environment may have the configuration of a real cluster, with its bucket.
            env={name: it for name, it in os.environ.items() if not name.startswith(("GRANARY__", "GRANARY_CONFIG"))},
            stdin=subprocess.PIPE,
            stdout=self._log,
            stderr=self._log,
            # Ctrl-C in a notebook interrupts a cell, and not the server.
            start_new_session=True,
        )
        self._owner = os.getpid()
        atexit.register(self.close)
        self.endpoint = self._wait_until_ready()

    def _wait_until_ready(self) -> str:
        deadline = time.monotonic() + _START_TIMEOUT
        while True:
            has_ended = self._process.poll() is not None
            # Reads at a position, because the server shares the file's offset.
            log = os.pread(self._log.fileno(), 1 << 20, 0).decode(errors="replace")
            if ready := _ENDPOINT.search(log):
                return ready[1]
            if has_ended or time.monotonic() >= deadline:
                self.close()
                reason = "ended" if has_ended else f"was not ready after {_START_TIMEOUT:.0f} s"
                raise DevServerError(f"granary dev {reason}; the end of its log:\n{log[-2_000:]}")
            time.sleep(0.02)

    def close(self) -> None:
        """Stops the server, and removes its data if the directory was temporary."""
        atexit.unregister(self.close)
        stdin = self._process.stdin
        if stdin is not None and not stdin.closed:
            stdin.close()
            if os.getpid() == self._owner:
                # A process that was forked from this one may keep the supervisor's input open.
                self._process.terminate()
                self._process.wait(_STOP_TIMEOUT)
            self._log.close()
