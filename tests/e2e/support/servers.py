"""Starts Granary for all tests and benchmarks in Python: `granary dev`, one role, or a process for each role.

The binary is the one that cargo built, unless GRANARY_BIN or GRANARY names another. Every wait is on a condition with a
bound. The module needs only the standard library.
"""

import collections
import contextlib
import http.client
import json
import os
import pathlib
import random
import re
import shutil
import signal
import socket
import subprocess
import time
import urllib.request

ROOT = pathlib.Path(__file__).resolve().parents[3]
PORTS_PER_BLOCK = 32
# The first port of each block that this process has taken.
_locks = []


def binary(named=None):
    built = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"), "debug", "granary")
    named = named or os.environ.get("GRANARY_BIN") or os.environ.get("GRANARY") or built
    return pathlib.Path(shutil.which(named) or named).absolute()


def run_client(arguments, code, seconds, **options):
    """The JSON text that a client command prints, followed by its error if it must fail with `code`.

    `options` are those of `subprocess.run`.
    """
    command = [binary(), *map(str, arguments), "--output=json", f"--timeout={seconds}s"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=3 * seconds, **options)
    assert done.returncode == code, (done.returncode, arguments, done.stdout, done.stderr)
    return done.stdout + done.stderr if code else done.stdout


def free_ports(count):
    """The first of `count` consecutive ports that stay free, also while their server is down.

    They follow a port that this process keeps, so that tests in other processes choose another block. None of them is
    one that the system gives to outgoing connections.
    """
    assert count < PORTS_PER_BLOCK
    try:
        outgoing = int(pathlib.Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
    except OSError:
        outgoing = 32_768
    end = outgoing if outgoing > 20_000 else 65_000
    while True:
        first, lock = random.SystemRandom().randrange(10_000, end - PORTS_PER_BLOCK, PORTS_PER_BLOCK), socket.socket()
        try:
            lock.bind(("127.0.0.1", first))
            for port in range(first + 1, first + 1 + count):
                with socket.socket() as probe:
                    probe.bind(("127.0.0.1", port))
        except OSError:
            lock.close()
            continue
        _locks.append(lock)
        return first + 1


def wait_until(condition, seconds, what, pause=0.05):
    deadline = time.monotonic() + seconds
    while True:
        began, result = time.monotonic(), condition()
        if result:
            return result
        assert began < deadline, f"gave up after {seconds} s: {what}"
        # A condition that runs a query would otherwise take the processors from the work that it waits for.
        time.sleep(max(pause, min(2 * (time.monotonic() - began), 1)))


def set_flags(settings):
    return [f"--set={key}={','.join(value) if isinstance(value, list) else value}" for key, value in settings.items()]


class Process:
    """One role, on ports and a data directory that outlive it. `with` starts and stops it.

    It takes up to four ports, from `port` on. `probes` is the port of /readyz and /metrics. Processes that share a
    directory need a `name`. If the settings turn TLS on, `tls` must be a context that trusts the certificate.
    """

    def __init__(self, directory, settings=None, environment=None, *, role="dev", port=None, name=None, program=None):
        self.directory, self.role, self.program = pathlib.Path(directory).absolute(), role, binary(program)
        self.directory.mkdir(exist_ok=True)
        self.settings, self.environment = dict(settings or {}), {**os.environ, **(environment or {})}
        self.port = port or free_ports(4)
        self.probes = self.port + 1 if role in ("node", "query") else self.port
        self.data_dir = self.directory / (name or "data")
        self.log = self.stdout = self.directory / f"{name or 'server'}.log"
        self.process = self.tls = None

    @property
    def address(self):
        return f"127.0.0.1:{self.port}"

    @property
    def endpoint(self):
        return f"{'https' if self.tls else 'http'}://{self.address}"

    def flags(self):
        flags = set_flags(self.settings)
        if self.role in ("dev", "node"):
            flags.append(f"--data-dir={self.data_dir}")
        if self.role not in ("compactor", "consumer"):
            flags.append(f"--listen={self.address}")
        if self.role not in ("dev", "router"):
            flags.append(f"--metrics=127.0.0.1:{self.probes}")
        return flags

    def spawn(self, *arguments):
        """Starts it, and does not wait until it is ready."""
        command = [self.program, self.role, *self.flags(), *arguments]
        with open(self.log, "ab") as log, open(self.stdout, "ab") as stdout:
            self.process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=stdout, stderr=log, cwd=self.directory, env=self.environment)
        return self

    def ready(self):
        status = self.process.poll()
        assert status is None, f"granary {self.role} ended with {status}: {self.log.read_text()[-2_000:]}"
        url = f"{'https' if self.tls else 'http'}://127.0.0.1:{self.probes}/readyz"
        with contextlib.suppress(OSError, http.client.HTTPException):
            with urllib.request.urlopen(url, timeout=10, context=self.tls) as response:
                return response.status == 200
        return False

    def wait(self):
        wait_until(self.ready, 180, f"granary {self.role} is ready; its log is {self.log}")
        return self

    def start(self, *arguments):
        return self.spawn(*arguments).wait()

    def stop(self, how=signal.SIGINT):
        """Returns the exit code. A process that does not end in time is killed."""
        if not self.process:
            return None
        self.process.send_signal(how)
        try:
            return self.process.wait(60)
        finally:
            self.process.kill()

    def kill(self):
        return self.stop(signal.SIGKILL)

    def copy_files(self, source, target, replace=False):
        """Copies a directory over `target`, or in its place, while the process cannot write to either."""
        with paused(self):
            if replace and target.exists():
                shutil.rmtree(target)
            shutil.copytree(source, target, dirs_exist_ok=True)

    def memory_mib(self):
        """Without the pages of the binary."""
        return int(pathlib.Path(f"/proc/{self.process.pid}/status").read_text().split("RssAnon:")[1].split()[0]) >> 10

    def __enter__(self):
        try:
            return self.start()
        except BaseException:
            self.kill()
            raise

    def __exit__(self, *_):
        self.stop()


def wait_for_scan(table_directory):
    """Waits for a scan for external files that lists the directory after this call. Works once for each table."""
    (table_directory / "probe.parquet").write_text("no Parquet")
    report = table_directory / "_granary" / "imports.json"
    wait_until(lambda: report.exists() and "probe.parquet" in report.read_text(), 60, "a scan")


@contextlib.contextmanager
def paused(process):
    """Stops a process with SIGSTOP, and waits until each of its threads has finished its system call."""

    def is_stopped(thread):
        try:
            return (thread / "stat").read_text().rpartition(") ")[2][0] in "TtZX"
        except (FileNotFoundError, ProcessLookupError):
            return True

    process.process.send_signal(signal.SIGSTOP)
    try:
        threads = pathlib.Path(f"/proc/{process.process.pid}/task")
        wait_until(lambda: all(map(is_stopped, threads.glob("*"))), 60, "all threads have stopped", pause=0.002)
        yield
    finally:
        process.process.send_signal(signal.SIGCONT)


class Server(Process):
    """A process, by default `granary dev`, with the command line and boto3 as its clients."""

    def granary(self, *arguments):
        """A client command; its output as JSON."""
        return json.loads(self.output(*arguments))

    def status(self):
        """The JSON of `granary status`, whose exit code must say whether there are problems."""
        done = self.run("status")
        assert done.stdout, done.stderr
        status = json.loads(done.stdout)
        assert done.returncode == (11 if status["problems"] else 0), done
        return status

    def rows(self, *arguments):
        """A client command that writes rows; a dictionary each, without what is null."""
        return [json.loads(line) for line in self.output(*arguments).splitlines()]

    def output(self, *arguments, **options):
        done = self.run(*arguments, **options)
        assert done.returncode == 0, (arguments, done.stdout, done.stderr)
        return done.stdout

    def run(self, *arguments, seconds=240):
        """A client command that may fail. By itself it would wait only half a minute."""
        command = [self.program, *map(str, arguments), "--endpoint", self.endpoint, "--output", "json"]
        command += [*set_flags(self.settings), "--timeout", f"{seconds}s"]
        return subprocess.run(command, capture_output=True, text=True, timeout=seconds + 10, env=self.environment)

    def metric(self, name):
        """The sum of a metric over its labels."""
        with urllib.request.urlopen(f"{self.endpoint}/metrics", timeout=30) as answer:
            lines = answer.read().decode().splitlines()
        values = [float(line.rsplit(" ", 1)[1]) for line in lines if re.match(rf"{name}[{{ ]", line)]
        assert values, f"no metric {name}"
        return sum(values)

    def client(self, service, retries=3):
        import boto3
        from botocore.config import Config

        return boto3.client(
            service,
            endpoint_url=self.endpoint,
            region_name="us-east-1",
            aws_access_key_id="test",
            aws_secret_access_key="test",
            config=Config(retries={"max_attempts": retries, "mode": "standard"}, read_timeout=30),
        )


def running(directory, **settings):
    """A `granary dev` that flushes often, for `with`. `__` in the name of a setting stands for a dot."""
    settings = {key.replace("__", "."): value for key, value in settings.items()}
    return Server(directory, {"compactor.flush_interval": "200ms"} | settings)


class Cluster(contextlib.ExitStack):
    """A process for each role, each in a directory of its own. All are killed at the end of `with`."""

    ROLES = ("node", "node", "node", "router", "compactor", "query")

    def __init__(self, directory, roles=ROLES, program=None):
        super().__init__()
        self.directory, self.program, first = pathlib.Path(directory), program, free_ports(4 * len(roles))
        ports = range(first, first + 4 * len(roles), 4)
        self.settings = {"object_store.url": (self.directory / "lake").as_uri()}
        if seeds := [f"127.0.0.1:{port}" for role, port in zip(roles, ports) if role == "node"]:
            self.settings["cluster.seeds"] = seeds
        self.processes = [self.add(role, port) for role, port in zip(roles, ports)]
        self.nodes, self.routers = self.of("node"), self.of("router", "dev")
        self.router, self.query = (next(iter(self.of(role, "dev")), None) for role in ("router", "query"))

    def add(self, role, port=None):
        """One more process, which is not started and not among `processes`."""
        process = self.new_process(role, port or free_ports(4))
        self.callback(process.kill)
        return process

    def new_process(self, role, port):
        process = Server(self.directory / f"{role}-{port}", role=role, port=port, program=self.program)
        process.settings = collections.ChainMap({}, self.settings)
        return process

    def of(self, *roles):
        return [process for process in self.processes if process.role in roles]

    def start(self, settings=None):
        self.settings |= settings or {}
        for process in [process.spawn() for process in self.processes]:
            process.wait()
        return self
