"""The steps of .ci/gateway/guide-scenario: the blocks `sh` of the guide, from its first numbered heading on.

A block `text` is the output of the commands before it, which are repeated until they print it. Numbers may differ.
"""

import os
import re
import sys
from pathlib import Path

from forward_lab import start_influxdb
from harness import ADD_INTERFACE, Cluster, Failure, attempt, isolate, passed, run, until

PAGE = Path("docs/meter-to-database.md")


class Lab(Cluster):
    def show_logs(self) -> None:
        if self.kubeconfig.exists():
            print("--- the pods", attempt(self.sampan, "get", "pods").stdout, sep="\n")
            for name in ("poller", "forward"):
                print(f"--- {name}", attempt(self.sampan, "logs", "-l", f"app={name}").stdout, sep="\n")
        super().show_logs()


def shape(text: str) -> list[str]:
    return re.sub(r"-+", "-", re.sub(r"\d+(\.\d+)?", "0", text)).split()


def expect(commands: str, expected: str) -> None:
    def prints_it() -> bool:
        done = attempt("bash", "-euo", "pipefail", "-c", commands, timeout=60)
        # The message of a timeout then shows what was printed.
        if done.returncode != 0 or shape(done.stdout) != shape(expected):
            raise OSError(done.stdout + done.stderr)
        return True

    until(f"the output of {commands}", prints_it, 300, pause=1)


def main(sampan: str) -> None:
    # The guide's database has its usual port.
    isolate(ADD_INTERFACE)
    page = PAGE.read_text().split("\n## 1. ")[1]
    with Lab("guide", sampan) as cluster:
        start_influxdb(cluster, "", 8086)
        cluster.start_dev("gateway")
        if module := os.environ.get("MODULE"):
            cluster.admin("gateway", "image", "import", "test/forward:v1", module)
            page = page.replace("image: sampan/forward", "image: test/forward:v1")
        (cluster.work / "bin").mkdir()
        (cluster.work / "bin/sampan").symlink_to(cluster.sampan)
        os.environ["PATH"] = f"{cluster.work}/bin:{os.environ['PATH']}"
        os.chdir(cluster.work)
        blocks = re.findall(r"^```sh\n(.*?)^```\n(?:\n```text\n(.*?)^```\n)?", page, re.DOTALL | re.MULTILINE)
        if not any(output for _, output in blocks):
            raise Failure("the page shows no output")
        for commands, output in blocks:
            if output:
                expect(commands, output)
            else:
                run("bash", "-euo", "pipefail", "-c", commands)
            passed(commands.splitlines()[0])


if __name__ == "__main__":
    main(*sys.argv[1:])
