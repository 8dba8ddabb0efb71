"""Runs each case against the broker and against Mosquitto, with the same file, and compares what the clients see.

All runs are concurrent. Every difference fails, unless INTENDED has it.
"""

import os
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import broker_bridge_cases  # noqa: F401 (it registers its cases)
from broker_client_cases import ACL
from broker_lab import Lab
from broker_subject import CASES, Subject
from harness import Failure, failed, passed, run

MANUAL = Path(__file__).resolve().parents[2] / "docs/broker.md"

MIXED_IN = ["in/mixed=older q1 retained", "in/mixed=newer q0 retained"]
MIXED_OUT = [line.replace("in/", "out/") for line in MIXED_IN]
# By case and observation: what our broker does instead, and the words with which the manual says so.
INTENDED: dict[str, tuple[object, str]] = {
    "logins: the announced window": (256, "announces a window of 256"),
    "logins: the announced packet size": (True, "and the largest packet"),
    "routing: overlapping subscriptions, version 5": (["both/a=1 q1 subscription:1 subscription:2"], "get a message once"),
    "retained: for a shared subscription": ([], "get no retained messages"),
    "properties: a client that accepts aliases": (["q=1 q0 alias:1", "=2 q0 alias:1"], "towards clients that accept them"),
    "wills: the client that is thrown out": ("DISCONNECT 0x8e", "is told why in MQTT 5"),
    "shared: the highest QoS": ("01", "have one queue with at most QoS 1"),
    "shared: a member that is away": (["v=1 q1", "v=2 q1"], "an absent member holds nothing"),
    "shared: the prefix $queue": (["w=1 q0"], "may begin with `$queue/`"),
    "access: a subscription to denied topics": ("87", "a subscription to denied topics | is refused"),
    "access: another user's client ID": ("refused 0x87", "is refused to other users"),
    "listeners: a user name without a password file": ("0x87", "is anonymous to the ACL"),
    "mount-point: inside": (["a=outer q0", "b=inner q1", "will=1 q0"], "is hidden from its clients"),
    "mount-point: retained inside": (["a=outer q0 retained"], "is hidden from its clients"),
    "mount-point: unsubscribing": ("00", "is hidden from its clients"),
    "limits: max_keepalive, version 4": (["refused 0x2", None], "refuses a client of MQTT 3.1.1 that exceeds it"),
    "connections: allow_zero_length_clientid": (["refused 0x2", "refused 0x85"], "reason code 0x85"),
    "system: the version": ("sampan", "the version `sampan`"),
    "system: the QoS of $SYS": ("q0", "has QoS 0"),
    "bridge-not-private: here": (["t/a=out q1", "t/a=in q1"], "are dropped also without `try_private`"),
    "bridge-outage: an unchanged state going in": ([], "is not delivered again if it is retained here"),
    "bridge-outage: two changes going in": (MIXED_IN, "none of them replaces a newer state"),
    "bridge-outage: two changes going out": (MIXED_OUT, "sends its own behind the backlog"),
    "bridge-outage: the state in/mixed": (MIXED_IN[1:], "none of them replaces a newer state"),
    "bridge-outage: the state out/mixed": (MIXED_OUT[1:], "sends its own behind the backlog"),
    "bridge-outage: the state out/removed0": ([], "A removal goes out with any QoS"),
    "bridge-two-way-state: changed here": (["here=new q0 retained"] * 2, "the side that has changed wins"),
    "bridge-two-way-state: changed there": (["there=new q0 retained"] * 2, "the side that has changed wins"),
    "bridge-clean: going out in an outage": (["out=1 q1"], "is kept also with `cleansession true`"),
    "bridge-states: site there": ([], "only if the file asks for that"),
}


def make_files(directory: Path) -> None:
    """Passwords, an ACL, and certificates as mosquitto-tls(7) makes them: X.509 version 1, with only a common name."""
    directory.mkdir()
    (directory / "acl").write_text(ACL)
    run("mosquitto_passwd", "-c", "-b", directory / "passwords", "ann", "first")
    run("mosquitto_passwd", "-b", directory / "passwords", "bob", "second")
    for name, common_name in [("ca", "ca"), ("stranger", "bob"), ("server", "localhost"), ("bob", "bob")]:
        request = ["openssl", "req", "-newkey", "rsa:2048", "-nodes", "-subj", f"/CN={common_name}"]
        request += ["-keyout", f"{directory}/{name}.key"]
        output = ["-days", "2", "-out", f"{directory}/{name}.crt"]
        if name in ("ca", "stranger"):
            run(*request, "-x509", *output)
        else:
            signer = ["-CA", f"{directory}/ca.crt", "-CAkey", f"{directory}/ca.key", "-set_serial", str(len(name))]
            run("openssl", "x509", "-req", *signer, *output, stdin=run(*request))


def perform(name: str, subject: Subject) -> None:
    try:
        CASES[name].perform(subject)
    except (Failure, OSError, LookupError) as error:
        subject.see("the end of the case", f"{subject.name}: {error!r}")
    # Mosquitto 2.0.11 may spin, and ignore SIGTERM, if the remote broker of a bridge with TLS ends before it.
    if subject.name in subject.lab.processes:
        subject.lab.kill(subject.name)


def judge(name: str, ours: dict[str, object], theirs: dict[str, object]) -> list[str]:
    """The differences that are not intended."""
    manual = " ".join(MANUAL.read_text().split())
    intended = [key.removeprefix(f"{name}: ") for key in INTENDED if key.startswith(f"{name}: ")]
    faults = []
    for what in dict.fromkeys([*theirs, *ours, *intended]):
        expected, words = INTENDED.get(f"{name}: {what}", (theirs.get(what), ""))
        if os.environ.get("VERBOSE"):
            print(f"        {name}: {what}: {ours.get(what)}")
        if ours.get(what) != expected:
            faults += [f"{what}:", f"  ours      {ours.get(what)}", f"  Mosquitto {theirs.get(what)}"]
        if words not in manual:
            faults.append(f"{what}: the manual does not say {words!r}")
    return faults


def compare(lab: Lab, pattern: str) -> None:
    files = lab.work / "files"
    make_files(files)
    names = [name for name in CASES if re.search(pattern, name)]
    ours = [Subject(lab, name, CASES[name].settings, files) for name in names]
    theirs = [Subject(lab, f"mosquitto-{name}", CASES[name].settings, files) for name in names]
    lab.apply(*(item for subject in ours for item in subject.pod()))
    for subject in theirs:
        subject.start_mosquitto(subject.name, subject.settings(files))
    for subject in ours:
        lab.address(subject.name)
    with ThreadPoolExecutor(2 * len(names)) as pool:
        list(pool.map(perform, names * 2, ours + theirs))
    for name, our, their in zip(names, ours, theirs, strict=True):
        if faults := judge(name, our.seen, their.seen):
            failed(f"{name} is as with Mosquitto", "\n".join(faults))
            lab.brokers.append(name)
        else:
            passed(f"{name} is as with Mosquitto, or as the manual says ({len(our.seen)} observations)")
            # The logs of the failed cases would drown in the others.
            for log in lab.work.glob(f"*{name}*.log"):
                log.unlink()
