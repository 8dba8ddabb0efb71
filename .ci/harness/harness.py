"""The harness of the scenarios in Python: it runs processes, talks to the API, counts steps, and cleans up.

A scenario is the body of `with Cluster(...)`. Each step prints a line. The scenario ends with "N passed, N failed", and
succeeds only if it reached its end and all steps passed. `.ci/setup/lib.sh` puts this directory on the PYTHONPATH.
"""

import base64
import contextlib
import getpass
import http.client
import json
import os
import random
import re
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import time
import traceback
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Self, TypeVar

Object = dict[str, Any]
Word = str | Path
T = TypeVar("T")

# Gives a network namespace an address, and a default route that leads nowhere.
ADD_INTERFACE = """
ip link add eth0 up type veth peer name switch
ip link set switch up
ip address add 192.0.2.1/24 dev eth0
ip route add default dev eth0
"""
# The numbers of the steps that have passed and failed.
STEPS: Counter[str] = Counter()
# The ports that have not been offered. Scenarios that run at the same time begin at different ones.
PORTS = iter(range(16_000 + os.getpid() % 127 * 24, 20_000))


class Failure(AssertionError):
    """Sampan has not done what it must."""


class ApiError(Exception):
    """The server has responded with an error."""


# What a request raises while the server is down or does not have an object yet.
UNAVAILABLE = (ApiError, OSError, http.client.HTTPException)


def passed(text: str) -> None:
    STEPS["passed"] += 1
    print(f"ok      {text}", flush=True)


def failed(text: str, details: str = "") -> None:
    STEPS["failed"] += 1
    print(f"FAILED  {text}", *(f"        | {line[:600]}" for line in details.splitlines()), sep="\n", flush=True)


def check(text: str, actual: object, expected: object = True) -> None:
    """A step that ends the scenario if it fails."""
    if actual != expected:
        raise Failure(f"{text}: expected {expected!r:.500}, got {actual!r:.500}")
    passed(text)


def until(
    what: str,
    look: Callable[[], T | None],
    timeout: float = 120,
    pause: float = 0.05,
    tolerated: tuple[type[Exception], ...] = UNAVAILABLE,
) -> T:
    """Repeats a call until it returns a true value. The timeout only keeps a failed check from hanging."""
    deadline = time.monotonic() + timeout
    last = ""
    while True:
        try:
            if found := look():
                return found
        except tolerated as error:
            last = f": {error!r}"
        if time.monotonic() > deadline:
            raise Failure(f"timed out after {timeout} s waiting for {what}{last}")
        time.sleep(pause)


def attempt(*command: Word, stdin: str = "", timeout: float = 300) -> subprocess.CompletedProcess[str]:
    """Runs a command that may fail, but must end."""
    try:
        return subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=timeout, check=False)
    except subprocess.TimeoutExpired as error:
        raise Failure(f"{' '.join(map(str, command))} has not ended") from error


def run(*command: Word, stdin: str = "", timeout: float = 300) -> str:
    """Returns the output of a command that must succeed."""
    done = attempt(*command, stdin=stdin, timeout=timeout)
    if done.returncode != 0:
        raise Failure(f"{' '.join(map(str, command))}: {(done.stdout + done.stderr)[-2000:]}")
    return done.stdout


def free_port(host: str = "127.0.0.1") -> int:
    """A port below the kernel's ephemeral range, so that no other socket is given it before its server starts."""
    for port in PORTS:
        with contextlib.suppress(OSError), socket.create_server((host, port)):
            return port
    raise Failure(f"no port of {host} is free")


def is_listening(host: str, port: int) -> bool:
    socket.create_connection((host, port), timeout=5).close()
    return True


def isolate(setup: str = "", *options: str) -> None:
    """Starts this program again in a network namespace and a mount namespace of its own, after the shell script `setup`.

    `options` are further ones of unshare.
    """
    if os.environ.pop("SCENARIO_INSIDE", None):
        for name in ("http_proxy", "https_proxy", "all_proxy"):
            os.environ.pop(name, None)
            os.environ.pop(name.upper(), None)
        return
    # In a PID namespace the shell stays as process 1, which reaps orphans.
    program = '"$@"; exit' if "--pid" in options else 'exec "$@"'
    script = f"PATH=$PATH:/usr/sbin:/sbin; mount -t tmpfs tmpfs /run; ip link set lo up\n{setup}\n{program}"
    command = ["unshare", "--mount", "--net", *options, "sh", "-ec", script, "sh", sys.executable, *sys.orig_argv[1:]]
    os.execvpe("unshare", command, os.environ | {"SCENARIO_INSIDE": "1"})


def isolate_if_possible() -> None:
    """Leaves the program on this machine's network if the machine allows no namespaces."""
    if attempt("unshare", "--mount", "--net", "sh", "-c", "PATH=$PATH:/usr/sbin:/sbin ip link set lo up").returncode == 0:
        isolate(ADD_INTERFACE)


def live_bytes(metrics: str) -> int:
    """The live heap in the metrics of a node that was started with SAMPAN_COUNT_HEAP=1."""
    for line in metrics.splitlines():
        if line.startswith("sampan_heap_live_bytes "):
            return int(line.split()[1])
    raise Failure("the node does not count its heap")


class Client:
    """Sends requests on one connection, with the credentials of a kubeconfig that sampan has written."""

    def __init__(self, kubeconfig: str, port: int | None = None) -> None:
        def field(name: str) -> str:
            found = re.search(rf"{name}: *\"?([^\s\"]+)", kubeconfig)
            if not found:
                raise ApiError(f"the kubeconfig has no {name}")
            return found[1]

        self.context = ssl.create_default_context(cadata=base64.b64decode(field("certificate-authority-data")).decode())
        with tempfile.NamedTemporaryFile() as file:
            file.write(base64.b64decode(field("client-certificate-data")) + base64.b64decode(field("client-key-data")))
            file.flush()
            self.context.load_cert_chain(file.name)
        self.address = f"127.0.0.1:{port or field('server').rsplit(':', 1)[1]}"
        self.connection = http.client.HTTPSConnection(self.address, context=self.context, timeout=60)

    def send(self, method: str, path: str, body: Object | None = None) -> tuple[int, str]:
        """Returns the response's status code and body."""
        kind = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        try:
            self.connection.request(method, path, json.dumps(body) if body else None, {"Content-Type": kind})
            response = self.connection.getresponse()
            return response.status, response.read().decode()
        except UNAVAILABLE:
            self.connection.close()
            raise

    def call(self, method: str, path: str, body: Object | None = None) -> Object:
        """Returns the object in the response, or raises `ApiError`."""
        code, text = self.send(method, path, body)
        if code >= 300:
            raise ApiError(f"{method} {path}: {code} {text}")
        result: Object = json.loads(text)
        return result

    def get(self, path: str) -> Object:
        return self.call("GET", path)

    def delete(self, path: str) -> None:
        """Deletes an object and its dependents, and waits until it is gone."""
        self.call("DELETE", f"{path}?propagationPolicy=Foreground")
        until(f"the deletion of {path}", lambda: self.send("GET", path)[0] == 404, 600)


class Cluster:
    """The nodes and other processes of a scenario, each with a name and the log NAME.log in a temporary directory.

    It changes the environment of the whole program, so that every command uses this cluster.
    """

    # Where the temporary directory is, and whether it stays after a failure.
    work_parent: str | None = None
    keeps_work_after_failure = False

    def __init__(self, title: str, sampan: Word) -> None:
        self.title = title
        self.sampan = os.path.realpath(sampan)
        self.began = time.monotonic()
        self.work = Path(tempfile.mkdtemp(prefix=f"sampan-{title}-", dir=self.work_parent))
        self.kubeconfig = self.work / "kubeconfig.yaml"
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        # These suit a network that other clusters share.
        second = random.SystemRandom().randrange(20, 220)
        self.ranges = ["--cluster-cidr", f"10.{second}.0.0/16", "--service-cidr", f"100.{64 + second % 64}.0.0/16"]
        os.environ.update(HOME=str(self.work), KUBECONFIG=str(self.kubeconfig), SAMPAN_CONTAINER_RUNTIME_ENDPOINT="none")
        # Debian has Mosquitto there.
        os.environ["PATH"] += ":/usr/sbin"

    def __enter__(self) -> Self:
        signal.signal(signal.SIGTERM, lambda *_: sys.exit("the scenario was terminated"))
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        """Ends the program."""
        if error:
            frames = traceback.extract_tb(error.__traceback__)
            # A bare assertion has no text, and a summary shows only the first line.
            failed(str(error) or f"{error!r} at {frames[-1].name}: {frames[-1].line}", "".join(frames.format()))
        elif not STEPS:
            failed("the scenario has run no step")
        try:
            if STEPS["failed"]:
                self.show_logs()
        finally:
            try:
                self.close()
            except (Failure, OSError, subprocess.SubprocessError) as failure:
                failed(f"the cleanup: {failure}")
        if STEPS["failed"] and self.keeps_work_after_failure:
            print(f"The logs and the data are in {self.work}.")
        else:
            shutil.rmtree(self.work)
        print(f"{self.title}: {STEPS['passed']} passed, {STEPS['failed']} failed ({time.monotonic() - self.began:.0f} s)")
        sys.exit(1 if STEPS["failed"] else 0)

    def show_logs(self) -> None:
        for log in sorted(self.work.glob("*.log")):
            print(f"--- {log.name}", *log.read_text(errors="replace").splitlines()[-40:], sep="\n")

    def close(self) -> None:
        for name in reversed(list(self.processes)):
            self.stop(name)

    def spawn(self, name: str, *command: Word, output: Path | None = None) -> subprocess.Popen[bytes]:
        """Starts a process. Its standard output goes to its log too, unless there is a file `output`."""
        log = self.work / f"{name}.log"
        with log.open("ab") as stderr, (output or log).open("ab") as stdout:
            self.processes[name] = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=stdout, stderr=stderr)
        return self.processes[name]

    def stop(self, name: str, number: signal.Signals = signal.SIGTERM) -> None:
        process = self.processes.pop(name)
        process.send_signal(number)
        process.wait()

    def kill(self, name: str) -> None:
        self.stop(name, signal.SIGKILL)

    def restart(self, name: str) -> None:
        """Kills a process, and runs its command again."""
        command = self.processes[name].args
        assert isinstance(command, tuple)
        self.kill(name)
        self.spawn(name, *command)

    def wait(self, what: str, look: Callable[[], T | None], timeout: float = 120) -> T:
        """Like `until`, but gives up when a process has ended."""

        def look_while_running() -> T | None:
            for name, process in self.processes.items():
                if process.poll() is not None:
                    raise Failure(f"{name} has ended with {process.returncode} during the wait for {what}")
            return look()

        return until(what, look_while_running, timeout)

    def data_dir(self, name: str) -> Path:
        """A node's data directory. Every new data directory is created here."""
        directory = self.work / name
        if not directory.exists():
            directory.mkdir()
            # A debug build takes longer to compile the built-in images than many scenarios take.
            if prepared := os.environ.get("SAMPAN_TEST_CODE"):
                shutil.copytree(Path(prepared) / "images/compiled", directory / "images/compiled")
        return directory

    def start_node(self, name: str, role: str, *options: Word, program: Sequence[Word] = ()) -> subprocess.Popen[bytes]:
        """Starts a node, also again after `stop`. `program` is the command that runs sampan, in a namespace for example."""
        if role != "agent":
            options = ("--write-kubeconfig", self.kubeconfig, *options)
        return self.spawn(
            name, *(program or [self.sampan]), role, "--node-name", name, "--data-dir", self.data_dir(name), *options
        )

    def start_dev(self, name: str, *options: Word) -> None:
        """Starts `sampan dev` on a free port, and waits for it."""
        # That of an earlier start names another port.
        self.kubeconfig.unlink(missing_ok=True)
        self.start_node(name, "dev", "--https-listen-port", "0", *self.ranges, *options)
        self.await_api()

    def admin(self, name: str, *arguments: Word, stdin: str = "") -> str:
        """Runs a command of sampan with a node's data directory."""
        return run(self.sampan, *arguments, "--data-dir", self.data_dir(name), stdin=stdin)

    def token(self, server: str) -> str:
        """A new token with which an agent joins."""
        return self.admin(server, "token", "create", "--role", "agent").split()[-1]

    def api(self) -> Client:
        return Client(self.kubeconfig.read_text())

    def await_api(self) -> None:
        """Waits until the cluster accepts pods."""
        self.wait("the service account", lambda: self.api().get("/api/v1/namespaces/default/serviceaccounts/default"), 240)

    def start_mosquitto(self, name: str, host: str, port: int, settings: str) -> None:
        """Starts Mosquitto, and waits for its first listener. `settings` follow that listener."""
        file = self.work / f"{name}.conf"
        storage = f"persistence true\npersistence_location {self.work}/\n"
        file.write_text(f"user {getpass.getuser()}\nallow_anonymous true\n{storage}listener {port} {host}\n{settings}\n")
        self.spawn(name, "mosquitto", "-c", file)
        self.wait("Mosquitto", lambda: is_listening(host, port))
