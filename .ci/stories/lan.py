"""The local network of a cluster: a switch, and further machines as network namespaces."""

import itertools

from harness import run

_NUMBERS = itertools.count(2)


def add_switch() -> None:
    """Plugs this program's own interface into the switch."""
    run("ip", "netns", "add", "switch")
    run("ip", "link", "set", "switch", "netns", "switch")
    run("ip", "-n", "switch", "-batch", "-", stdin="link add lan up type bridge\nlink set switch master lan up\n")


class Machine:
    """A machine at the switch. Its gateway is the first node, as in a network that routes external IPs there."""

    def __init__(self) -> None:
        number = next(_NUMBERS)
        self.name = f"machine{number}"
        self.address = f"192.0.2.{number}"
        # The words before a command that is to run on it.
        self.enter = ("nsenter", f"--net=/run/netns/{self.name}")
        run("ip", "netns", "add", self.name)
        run(
            "ip",
            "-n",
            "switch",
            "link",
            "add",
            self.name,
            "up",
            "master",
            "lan",
            "type",
            "veth",
            "peer",
            "eth0",
            "netns",
            self.name,
        )
        setup = f"link set lo up\nlink set eth0 up\naddress add {self.address}/24 dev eth0\nroute add default via 192.0.2.1\n"
        run("ip", "-n", self.name, "-batch", "-", stdin=setup)

    def plug(self, is_plugged: bool) -> None:
        """Its own interface stays up, so that it keeps its routes."""
        run("ip", "-n", "switch", "link", "set", self.name, *(["master", "lan"] if is_plugged else ["nomaster"]))
