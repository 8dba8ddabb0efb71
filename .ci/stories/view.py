"""What a user sees of a story, as lines without times, addresses or generated names."""

import re
import threading
from collections import Counter, defaultdict
from pathlib import Path

from harness import Object

# The fields of a status that are shown.
WORKLOADS = {
    "Deployment": "replicas updatedReplicas readyReplicas availableReplicas unavailableReplicas",
    "ReplicaSet": "replicas readyReplicas availableReplicas",
    "StatefulSet": "replicas currentReplicas updatedReplicas readyReplicas availableReplicas",
    "DaemonSet": "desiredNumberScheduled currentNumberScheduled updatedNumberScheduled numberReady numberAvailable",
    "Job": "active ready terminating succeeded failed completedIndexes failedIndexes",
}
WATCHED = ["Pod", "Endpoints", "EndpointSlice", "Event", *WORKLOADS]
PHASES = {"Pending": 0, "Running": 1, "Succeeded": 2, "Failed": 2}
USUAL_CONDITIONS = {"PodScheduled", "PodReadyToStartContainers", "Initialized", "ContainersReady"}
# Other warnings, such as Unhealthy and BackOff, depend on who wins a race.
WARNINGS = {"FailedPostStartHook", "InvalidEnvironmentVariableNames"}


def conditions(status: Object) -> list[str]:
    shown = []
    for condition in status.get("conditions") or []:
        negation = "" if condition["status"] == "True" else "not "
        reason = f" ({condition['reason']})" if condition.get("reason") else ""
        shown.append(f"{negation}{condition['type']}{reason}")
    return sorted(set(shown) - USUAL_CONDITIONS)


def container_state(state: Object) -> str:
    if "running" in state:
        return "running"
    if "waiting" in state:
        # A failed pull shows these two in turns.
        return f"waiting {state['waiting'].get('reason')}".replace("ErrImagePull", "ImagePullBackOff")
    end = state["terminated"]
    # The runtimes word their own messages differently.
    has_own_message = end.get("message") and end.get("reason") in ("Completed", "Error")
    message = f" {end['message'].strip()!r}" if has_own_message else ""
    return f"ended {end['exitCode']} {end.get('reason')}{message}"


def container_line(status: Object) -> str:
    parts = [container_state(status["state"])]
    parts += [flag for flag in ("started", "ready") if status.get(flag)]
    if count := status["restartCount"]:
        parts.append("restarted once" if count == 1 else "restarted repeatedly")
    # Kubernetes soon forgets the run before one that has ended.
    if status.get("lastState") and "terminated" not in status["state"]:
        parts.append(f"earlier {container_state(status['lastState'])}")
    return f"  {status['name']}: {', '.join(parts)}"


def has_generated_name(pod: Object) -> bool:
    metadata = pod["metadata"]
    return "generateName" in metadata and "statefulset.kubernetes.io/pod-name" not in metadata["labels"]


def pod_lines(pod: Object) -> tuple[str, ...]:
    metadata = pod["metadata"]
    status = pod["status"]
    name = "" if has_generated_name(pod) else f" {metadata['name']}"
    parts = [status["phase"], status.get("reason")]
    if "gone" in pod or "deletionTimestamp" in metadata:
        parts.append("gone" if "gone" in pod else "terminating")
    parts += conditions(status)
    lines = [f"Pod{name} v{metadata['labels']['v']}: {', '.join(filter(None, parts))}"]
    for kind in ("initContainerStatuses", "containerStatuses", "ephemeralContainerStatuses"):
        lines += sorted(map(container_line, status.get(kind, [])))
    return tuple(lines)


def workload_line(kind: str, workload: Object) -> str:
    status = workload.get("status", {})
    version = workload["spec"]["template"]["metadata"]["labels"]["v"]
    counts = [f"{field} {status[field]}" for field in WORKLOADS[kind].split() if status.get(field)]
    return f"{kind} v{version}: {', '.join(counts + conditions(status)) or 'empty'}"


def slice_lines(endpoint_slice: Object) -> list[str]:
    ports = sorted(port["port"] for port in endpoint_slice.get("ports") or [])
    lines = []
    for endpoint in endpoint_slice.get("endpoints") or []:
        flags = sorted(flag for flag, is_set in endpoint["conditions"].items() if is_set)
        hostname = f" {endpoint['hostname']}" if "hostname" in endpoint else ""
        lines.append(f"EndpointSlice{hostname} {ports}: {', '.join(flags) or 'unready'}")
    return lines


def endpoints_lines(endpoints: Object) -> list[str]:
    lines = []
    for subset in endpoints.get("subsets") or []:
        ports = sorted(port["port"] for port in subset.get("ports", []))
        ready = len(subset.get("addresses", []))
        unready = len(subset.get("notReadyAddresses", []))
        lines.append(f"Endpoints {ports}: {ready} ready, {unready} unready")
    return lines or ["Endpoints: none"]


class View:
    """The objects and files of one story. It gets every change, so it also knows what was true only for a moment."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.lock = threading.Lock()
        self.objects: defaultdict[str, dict[str, Object]] = defaultdict(dict)
        self.remarks: set[str] = set()
        self.fewest_serving = 0

    def update(self, kind: str, change: str, new: Object) -> None:
        uid = new["metadata"]["uid"]
        with self.lock:
            old = self.objects[kind].pop(uid, new)
            if change != "DELETED":
                self.objects[kind][uid] = new
            if kind != "Pod":
                return
            if change == "DELETED" and "generateName" not in new["metadata"]:
                # The story's own pods stay in view with their last status.
                self.objects[kind][uid] = new | {"gone": True}
            before = old["status"]["phase"]
            after = new["status"]["phase"]
            if before != after and PHASES[after] <= PHASES[before]:
                self.remarks.add(f"a pod went from {before} to {after}")
            self.fewest_serving = min(self.fewest_serving, self.count_serving())

    def count_serving(self) -> int:
        pods = [pod for pod in self.objects["Pod"].values() if "deletionTimestamp" not in pod["metadata"]]
        return sum("Ready" in conditions(pod["status"]) for pod in pods)

    def begin_step(self) -> None:
        with self.lock:
            self.fewest_serving = self.count_serving()

    def has_event(self, pattern: str) -> bool:
        """Whether an event matches, as "OBJECT REASON: MESSAGE"."""
        with self.lock:
            events = list(self.objects["Event"].values())
        texts = [f"{event['involvedObject']['name']} {event['reason']}: {event['message']}" for event in events]
        return any(re.search(pattern, text) for text in texts)

    def lines(self) -> list[str]:
        with self.lock:
            return self.object_lines() + self.file_lines()

    def object_lines(self) -> list[str]:
        lines = []
        for kind in WORKLOADS:
            lines += sorted(workload_line(kind, workload) for workload in self.objects[kind].values())
        if lines and not self.objects["Job"]:
            lines.append(f"fewest serving pods: {self.fewest_serving}")
        for (first, *rest), count in sorted(Counter(map(pod_lines, self.objects["Pod"].values())).items()):
            lines += [first if count == 1 else f"{count} x {first}", *rest]
        lines += sorted(line for one in self.objects["EndpointSlice"].values() for line in slice_lines(one))
        lines += sorted(line for one in self.objects["Endpoints"].values() for line in endpoints_lines(one))
        reasons = {event["reason"] for event in self.objects["Event"].values()}
        lines += [f"Event: {reason}" for reason in sorted(reasons & WARNINGS)]
        return lines + sorted(self.remarks)

    def file_lines(self) -> list[str]:
        lines = [f"log: {line}" for line in (self.directory / "log").read_text().splitlines()]
        if marks := sorted(mark.name for mark in (self.directory / "marks").iterdir()):
            lines.append(f"marks: {' '.join(marks)}")
        for report in sorted((self.directory / "reports").iterdir()):
            lines += [f"{report.name} sees: {line}" for line in report.read_text().splitlines()]
        return [line.rstrip() for line in lines]
