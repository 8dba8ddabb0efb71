"""How the soak test and the random day find a leak: they run many short pods, and judge the live bytes in between.

Only Rust's heap is counted; memory cgroups bound the rest.
"""

from statistics import linear_regression

from day_lab import Lab
from harness import Client, Object, failed, passed, until

JOBS = "/apis/batch/v1/namespaces/default/jobs"
# The pods of a Job.
PODS = 60
# The most bytes by which a live heap may grow for each pod of its machine's Jobs.
MAX_GROWTH = 50


class Heaps:
    """The live MiB of each machine, by the number of short pods that it has run."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.pods = 0
        self.curves: dict[str, dict[int, float]] = {machine.name: {} for machine in lab.machines}

    def run_pods(self) -> None:
        """Runs a Job on each machine, and deletes it."""
        api = self.lab.api()
        self.pods += PODS
        names = {node: f"job-{node}-{self.pods}" for node in self.curves}
        for node, name in names.items():
            pod: Object = {"restartPolicy": "Never", "containers": [{"name": "hello", "image": "sampan/hello"}]}
            pod["nodeSelector"] = {"kubernetes.io/hostname": node}
            spec = {"completions": PODS, "parallelism": 5, "template": {"spec": pod}}
            api.call("POST", JOBS, {"metadata": {"name": name}, "spec": spec})
        for name in names.values():
            await_job(api, f"{JOBS}/{name}")
            api.delete(f"{JOBS}/{name}")

    def measure(self) -> str:
        """Adds a point to each curve, and describes the machines."""
        descriptions = [f"{self.pods} pods"]
        for machine in self.lab.machines:
            machine.check_alive()
            live_mib = machine.usage().live_mib
            self.curves[machine.name][self.pods] = live_mib
            descriptions.append(f"{machine.describe()}, {live_mib:5.2f} MiB live")
        return "; ".join(descriptions)

    def judge(self) -> None:
        for name, curve in self.curves.items():
            growth = growth_per_pod(curve)
            report = passed if growth <= MAX_GROWTH else failed
            report(f"the {name}'s heap grows by {growth:.0f} bytes for each pod, of at most {MAX_GROWTH}")


def await_job(api: Client, path: str) -> None:
    until(path, lambda: api.get(path).get("status", {}).get("succeeded") == PODS)


def growth_per_pod(curve: dict[int, float]) -> float:
    """By how many bytes a curve rises for each pod in its second half. The bounded parts fill during the first.

    The store's buffers make it jump by a megabyte or two, so this is the slope of a line through all its points.
    """
    judged = list(curve)[len(curve) // 2 :]
    return linear_regression(judged, [curve[pods] for pods in judged]).slope * 2**20
