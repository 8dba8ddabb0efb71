"""Checks: functions that ask a running cluster and fail by an exception, each with a namespace of its own."""

import concurrent.futures
import itertools
import re
import threading
import time
import traceback
from fractions import Fraction

import harness
from client import Refused

CHECKS = []
COUNTER = itertools.count(1)


def check(text, alone=False, slow=False):
    """Registers a check. `alone`: nothing else may run beside it. `slow`: takes minutes."""

    def register(function):
        CHECKS.append((function.__module__, text, function, alone, slow))
        return function

    return register


class Test:
    """What a check gets: clients, a namespace, names that nobody else has."""

    def __init__(self, world):
        self.world, self.client, self.kubectl = world, world.client, world.kubectl
        self.unique = f"t{next(COUNTER)}"
        self.made, self.after = [], []

    @property
    def namespace(self):
        if not self.made:
            self.new_namespace()
        return self.made[0]

    def new_namespace(self, labels=None):
        """One more namespace, ready for pods."""
        name = f"{self.unique}-{len(self.made)}"
        self.client.kind("v1", "Namespace").create({"metadata": {"name": name, "labels": labels or {}}})
        self.made.append(name)
        accounts = self.client.kind("v1", "ServiceAccount", name)
        eventually(lambda: accounts.exists("default"), "the namespace's service account")
        return name

    def kind(self, api_version, kind, namespace=None):
        """A kind's resource in this check's namespace."""
        resource = self.client.kind(api_version, kind, "?")
        if resource.namespace:
            resource.namespace = namespace or self.namespace
        return resource

    def finish(self):
        for act in reversed(self.after):
            try:
                act()
            except (Refused, AssertionError):
                pass  # it is gone already
        namespaces = self.client.kind("v1", "Namespace")
        for name in self.made:
            try:
                namespaces.delete(name)
            except Refused as refusal:
                # The check may have deleted it, and it may go at any moment.
                equal(refusal.code, 404, refusal.message)


def equal(found, wanted, what=""):
    assert found == wanted, f"{what}: found {found!r}, wanted {wanted!r}"


def refused(code, act, text=""):
    """The refusal, which has to come with this code (`None`: with any), and to say this."""
    try:
        answer = act()
    except Refused as refusal:
        equal(refusal.code, code or refusal.code, refusal.message)
        assert text in refusal.message, f"{refusal.message!r} does not say {text!r}"
        return refusal
    raise AssertionError(f"accepted, where {code} was wanted: {answer}")


def eventually(holds, what, seconds=120):
    """Asks until something true comes back, and returns it."""
    return harness.until(what, holds, seconds, 0.1, (AssertionError, Refused))


SUFFIXES = {"": 1, "m": Fraction(1, 1000), "k": 10**3, "M": 10**6, "G": 10**9, "Ki": 2**10, "Mi": 2**20, "Gi": 2**30}


def quantity(text):
    number, suffix = re.fullmatch(r"([0-9.]+)([a-zA-Z]*)", str(text)).groups()
    return Fraction(number) * SUFFIXES[suffix]


def same_quantities(found, wanted, what=""):
    """Whether lists of resources are the same, however they are written."""
    equal(
        {name: quantity(value) for name, value in (found or {}).items()},
        {name: quantity(value) for name, value in wanted.items()},
        what,
    )


def run(world, wanted, slow, workers=6):
    """Runs the checks, and prints a line for each."""
    unknown = {*wanted} - {name for one in CHECKS for name in (one[0], f"{one[0]}.{one[2].__name__}")}
    if unknown:
        raise harness.Failure(f"unknown area or check: {', '.join(sorted(unknown))}")
    chosen = [one for one in CHECKS if (not wanted or {one[0], f"{one[0]}.{one[2].__name__}"} & {*wanted}) and (slow or not one[4])]
    if slow == "only":
        chosen = [one for one in chosen if one[4]]
    printing = threading.Lock()

    def judge(one):
        area, text, function = one[:3]
        began, trouble = time.monotonic(), None
        test = Test(world)
        try:
            function(test)
        except AssertionError as error:
            trouble = str(error) or traceback.format_exc(limit=-1)
        except Exception:  # whatever it is, the check did not hold
            trouble = traceback.format_exc(limit=-3)
        try:
            test.finish()
        except Exception:
            trouble = trouble or traceback.format_exc(limit=-3)
        with printing:
            line = f"{area}: {text} ({time.monotonic() - began:.1f} s)"
            if trouble:
                harness.failed(line, "\n".join(trouble.splitlines()[:12]))
            else:
                harness.passed(line)

    with concurrent.futures.ThreadPoolExecutor(workers) as pool:
        # Those that take longest begin first.
        list(pool.map(judge, sorted((one for one in chosen if not one[3]), key=lambda one: not one[4])))
    for one in chosen:
        if one[3]:
            judge(one)
