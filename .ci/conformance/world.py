"""The cluster that checks ask."""

import os
import pathlib
import subprocess
import sys
import time

from client import Client, Refused


class World:
    """Two nodes on this machine, an administrator's client and a kubectl."""

    def __init__(self, sampan, kubectl, work):
        self.sampan, self.program, self.work = sampan, kubectl, pathlib.Path(work)
        self.kubeconfig = self.work / "server/kubeconfig.yaml"
        self.environment = {
            **os.environ,
            "HOME": work,
            "KUBECONFIG": str(self.kubeconfig),
            "SAMPAN_CONTAINER_RUNTIME_ENDPOINT": "none",
        }
        self.processes = []

    def start(self):
        second = os.getpid() % 200 + 20
        self.spawn(
            *("server", "--data-dir", self.work / "server", "--https-listen-port", "0", "--node-name", "first"),
            *("--write-kubeconfig", self.kubeconfig, "--ingress-http-port", "0", "--ingress-https-port", "0"),
            *("--bind-address", "127.0.0.1", "--cluster-cidr", f"10.{second}.0.0/16", "--service-cidr", f"100.{64 + second % 64}.0.0/16"),
        )
        self.wait("the server", lambda: self.kubeconfig.exists() and self.kubectl("get", "--raw", "/readyz") == "ok")
        self.client = Client.of(self.program, str(self.kubeconfig))
        token = self.command("token", "create", "--role", "agent", "--ttl", "1h", "--data-dir", self.work / "server")
        self.spawn(
            *("agent", "--data-dir", self.work / "agent", "--node-name", "second", "--node-ip", "127.0.0.1"),
            *("--local-listen-port", "0", "--server", f"https://{self.client.address}", "--token", token.strip()),
        )
        self.wait("two nodes", lambda: len(ready_nodes(self.client)) == 2)

    def spawn(self, *arguments):
        log = open(self.work / f"{arguments[0]}.log", "w", encoding="utf-8")
        command = [self.sampan, *map(str, arguments)]
        self.processes.append(subprocess.Popen(command, stdout=log, stderr=log, env=self.environment))

    def command(self, *arguments):
        return subprocess.check_output([self.sampan, *map(str, arguments)], text=True, env=self.environment)

    def kubectl(self, *arguments, stdin=""):
        """What kubectl prints; an `AssertionError` with its complaint where it fails."""
        command = [self.program, *map(str, arguments)]
        done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=120, env=self.environment)
        assert done.returncode == 0, f"kubectl {' '.join(command[1:])}: {done.stderr or done.stdout}"
        return done.stdout

    def wait(self, what, holds):
        end = time.monotonic() + 60
        while True:
            try:
                if holds():
                    return
            except (AssertionError, OSError, Refused):
                pass  # not yet
            for process in self.processes:
                if process.poll() is not None or time.monotonic() > end:
                    self.show_logs()
                    sys.exit(f"{what}: not there")
            time.sleep(0.1)

    def show_logs(self):
        for log in sorted(self.work.glob("*.log")):
            print(f"--- {log.name}")
            print("\n".join(log.read_text(encoding="utf-8").splitlines()[-40:]))

    def stop(self):
        for process in reversed(self.processes):
            process.terminate()
            process.wait()


def ready_nodes(client):
    return [
        node
        for node in client.kind("v1", "Node").items()
        if any(c["type"] == "Ready" and c["status"] == "True" for c in node.get("status", {}).get("conditions", []))
    ]
