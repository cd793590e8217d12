"""The Kubernetes cluster of this machine, which the scripts `up` and `down` start and end."""

import contextlib
import os
import pathlib
import shutil
import signal
import subprocess
import threading
import time

HERE = pathlib.Path(__file__).parent
OUT_OF_SERVICE = "node.kubernetes.io/out-of-service=nodeshutdown:NoExecute"


class Cluster:
    """The cluster whose files are in `directory`."""

    def __init__(self, directory=None):
        self.directory = pathlib.Path(directory or os.environ.get("KUBERNETES_DIR", "/tmp/granary-kubernetes"))
        self.environment = {**os.environ, "KUBECONFIG": str(self.directory / "admin.conf"),
                            "PATH": f"{self.directory}/pkgs/bin:{os.environ['PATH']}"}

    def script(self, name, *arguments):
        subprocess.run([HERE / name, self.directory, *arguments], check=True)

    def is_up(self):
        return (self.directory / "admin.conf").exists() and self.run("get", "--raw", "/readyz").returncode == 0

    @contextlib.contextmanager
    def without(self, machine):
        """Kills all processes of a machine, and starts it again at the end."""
        os.kill(int((self.directory / "pid" / machine).read_text()), signal.SIGKILL)
        try:
            yield
        finally:
            self.script("up")
            self.run("taint", "node", machine, f"{OUT_OF_SERVICE}-")

    @contextlib.contextmanager
    def cut_off(self, machine):
        """Drops all packets of a machine. Unlike a kill, this closes no connection."""
        link = ["ip", "-n", "k8s-lan", "link", "set", machine]
        subprocess.run([*link, "down"], check=True)
        try:
            yield
        finally:
            subprocess.run([*link, "up"], check=True)
            self.kubectl("wait", "--for=condition=Ready", f"node/{machine}", "--timeout=120s")

    @contextlib.contextmanager
    def cordoned(self, *machines):
        self.kubectl("cordon", *machines)
        try:
            yield
        finally:
            self.kubectl("uncordon", *machines)

    def kubectl(self, *arguments, codes=(0,), **options):
        """The output of a command, which must end with one of the codes."""
        done = self.run(*arguments, **options)
        assert done.returncode in codes, f"kubectl {' '.join(arguments)}: {done.stderr}"
        return done.stdout

    def run(self, *arguments, stdin=None, timeout=300):
        return subprocess.run(["kubectl", *arguments], input=stdin, timeout=timeout, env=self.environment,
                              capture_output=True, text=True)


class PodLogs:
    """Keeps the logs of all containers of a namespace, also of pods that are gone: a hard link for each file."""

    def __init__(self, cluster, namespace):
        self.cluster, self.namespace = cluster, namespace
        self.directory = cluster.directory / "tests" / namespace
        shutil.rmtree(self.directory, ignore_errors=True)
        self.directory.mkdir(parents=True)
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self.run, name="logs", daemon=True)
        self.thread.start()

    def of(self, pod):
        """What all containers of a pod have logged so far."""
        return "".join(log.read_text() for log in sorted(self.directory.glob(f"{pod}_*.log")))

    def stop(self):
        self.stopping.set()
        self.thread.join()
        self.link()

    def run(self):
        while not self.stopping.wait(0.5):
            self.link()

    def link(self):
        for log in self.cluster.directory.glob(f"n*/var/log/pods/{self.namespace}_*/*/*.log"):
            pod = log.parent.parent.name.split("_")
            copy = self.directory / f"{pod[1]}_{pod[2][:8]}_{log.parent.name}_{log.name}"
            if not copy.exists():
                try:
                    os.link(log, copy)
                except FileNotFoundError:
                    pass  # the pod was removed just now


def wait_until(condition, seconds, what):
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline, f"gave up after {seconds} s: {what}"
        time.sleep(1)  # the poll interval of a bounded wait; kubectl needs much processor time
