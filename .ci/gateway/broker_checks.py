"""The parts of .ci/gateway/broker-scenario."""

import os
import random
import re
import socket
import ssl
import subprocess
import sys
import threading
import time
from pathlib import Path
from typing import Any

import harness
from broker_comparison import compare
from broker_edits import edits, house
from broker_lab import METRICS_PORT, NODE, Lab, metrics
from harness import Failure, check, free_port, run, until

# The linters' environment lacks Paho.
paho: Any = __import__("paho.mqtt.client", fromlist=["Client"])

ACL = """
user admin
topic #
topic read $SYS/#
user meter
topic write site/#
pattern readwrite devices/%u/#
"""
ADMIN = ["-u", "admin", "-P", "first"]
METER = ["-u", "meter", "-P", "second"]


class Peer:
    """A Paho client that connects again by itself, and notes what it receives and what is acknowledged."""

    def __init__(self, host: str, port: int, name: str, version: int = 4, user: str = "", password: str = "") -> None:
        self.messages: list[Any] = []
        self.acknowledged: set[int] = set()
        self.granted: list[Any] = []
        self.disconnections: list[Any] = []
        session = {} if version == 5 else {"clean_session": False}
        self.client = paho.Client(paho.CallbackAPIVersion.VERSION2, name, protocol=version, **session)
        self.client.on_message = lambda _client, _data, message: self.messages.append(message)
        self.client.on_publish = lambda _client, _data, number, _reason, _properties: self.acknowledged.add(number)
        self.client.on_subscribe = lambda _client, _data, _number, reasons, _properties: self.granted.extend(reasons)
        self.client.on_disconnect = lambda _client, _data, _flags, reason, _properties: self.disconnections.append(reason)
        self.client.reconnect_delay_set(1, 1)
        keep_releases(self.client)
        if user:
            self.client.username_pw_set(user, password)
        options = {"clean_start": False, "properties": properties("CONNECT", SessionExpiryInterval=3600)} if version == 5 else {}
        self.client.connect_async(host, port, keepalive=10, **options)
        self.client.loop_start()
        until(f"the connection of {name}", self.client.is_connected)

    def subscribe(self, topic: str, qos: int = 1) -> "Peer":
        self.granted.clear()
        self.client.subscribe(topic, qos)
        until(f"the subscription {topic}", lambda: self.granted)
        return self

    def payloads(self, count: int) -> list[str]:
        until(f"{count} messages", lambda: len(self.messages) >= count)
        return [message.payload.decode() for message in self.messages]

    def close(self) -> None:
        self.client.disconnect()
        self.client.loop_stop()


def keep_releases(client: Any) -> None:
    """Mends Paho 2.1, which after a failed attempt to connect publishes a message of QoS 2 again that it has released."""
    reset = client._messages_reconnect_reset_out

    def mended() -> None:
        with client._out_message_mutex:
            for message in client._out_messages.values():
                if message.state == paho.mqtt_ms_resend_pubrel:
                    message.state = paho.mqtt_ms_wait_for_pubcomp
            reset()

    client._messages_reconnect_reset_out = mended


def properties(packet: str, **values: object) -> Any:
    result = paho.Properties(getattr(paho.PacketTypes, packet))
    for name, value in values.items():
        setattr(result, name, value)
    return result


def certificate(work: Path, name: str, address: str = "") -> None:
    """Writes NAME.crt and NAME.key. The first, named ca, signs the others."""
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", f"{work}/{name}.key"]
    signed = ["-CA", f"{work}/ca.crt", "-CAkey", f"{work}/ca.key", "-addext", "basicConstraints=CA:FALSE"] if name != "ca" else []
    names = ["-addext", f"subjectAltName=IP:{address}"] if address else []
    run("openssl", "req", "-x509", *key, "-subj", f"/CN={name}", "-days", "2", *signed, *names, "-out", f"{work}/{name}.crt")


def attempt(*command: str) -> str:
    """The output and the errors of a client that may fail."""
    done = harness.attempt(*command, timeout=60)
    return (done.stdout + done.stderr).strip() or ("" if done.returncode == 0 else "failed")


class Site:
    """A broker with passwords, an ACL, three listeners, and two bridges to one Mosquitto."""

    def __init__(self, lab: Lab) -> None:
        self.lab, work = lab, lab.work
        self.far = lab.node_address()
        self.far_port, self.far_tls_port = free_port(self.far), free_port(self.far)
        for name, address in [("ca", ""), ("far", self.far), ("device", ""), ("server", "")]:
            certificate(work, name, address)
        run("mosquitto_passwd", "-H", "sha512-pbkdf2", "-c", "-b", work / "passwords", "admin", "first")
        run("mosquitto_passwd", "-H", "sha512", "-b", work / "passwords", "meter", "second")
        self.acl, self.more = ACL, ""
        lab.deploy("site", self.files(), claim="64Mi", secret="late")
        lab.deploy("bare", {}, env={"MQTT_USERNAME": "user", "MQTT_PASSWORD": "word"})
        lab.deploy("local", {})
        lab.deploy("own", {"mosquitto.conf": "connection own\naddress localhost\ntopic a out 1"})
        lab.deploy("refused", {"mosquitto.conf": "listener 1883\nallow_anonymous true\nplugin security.so"})
        self.host = lab.address("site")

    def files(self) -> dict[str, str]:
        tls = "certfile /mosquitto/config/server.crt\nkeyfile /mosquitto/config/server.key"
        settings = f"""
            persistence true
            pid_file /run/mosquitto.pid
            password_file /mosquitto/config/passwords
            acl_file /mosquitto/config/acl
            sampan_metrics_port {METRICS_PORT}
            listener 1883
            listener 8883
            {tls}
            listener 8884
            {tls}
            cafile /mosquitto/config/ca.crt
            require_certificate true
            use_identity_as_username true

            connection secure
            address {self.far}:{self.far_tls_port}
            topic # both 2 site/ plants/one/
            bridge_cafile /mosquitto/config/ca.crt
            bridge_certfile /mosquitto/config/device.crt
            bridge_keyfile /mosquitto/config/device.key
            sampan_bridge_rate 100
            restart_timeout 1

            connection five
            address {self.far}:{self.far_port}
            bridge_protocol_version mqttv50
            topic five/# both 1
            notification_topic state/five
            restart_timeout 1
            {self.more}
        """
        names = ["passwords", "ca.crt", "server.crt", "server.key", "device.crt", "device.key"]
        files = {name: (self.lab.work / name).read_text() for name in names}
        return files | {"mosquitto.conf": "\ufeff" + settings.replace("\n", "\r\n"), "acl": self.acl}

    def publish(self, topic: str, payload: str, *options: str) -> str:
        return attempt("mosquitto_pub", "-h", self.host, "-t", topic, "-m", payload, "-q", "1", *options)

    def receive(self, topic: str, count: int, *options: str) -> list[str]:
        return attempt("mosquitto_sub", "-h", self.host, "-t", topic, "-C", str(count), "-W", "30", *options).splitlines()

    def admin(self, name: str, version: int = 5) -> Peer:
        return Peer(self.host, 1883, name, version, "admin", "first")

    def served_certificate(self) -> str:
        return ssl.get_server_certificate((self.host, 8883), timeout=30).strip()


def defaults(lab: Lab) -> None:
    command = ["mosquitto_pub", "-h", lab.address("bare"), "-t", "a", "-m", "b", "-q", "1"]
    check("a login from two variables is enough", attempt(*command, "-u", "user", "-P", "word"), "")
    check("and keeps others out", "not authorised" in attempt(*command))
    check("without any setting, other machines cannot connect", attempt(*command, "-h", lab.address("local")) != "")
    check("and the log says how to change that", "MQTT_USERNAME" in lab.logs("local"))
    check("the pod itself can", until("the bridge to localhost", lambda: "bridge own is connected" in lab.logs("own")))
    events = "/api/v1/namespaces/default/events?fieldSelector=type%3DWarning"
    check("a backlog on no claim causes an event", until("the event", lambda: "bridges' backlog" in str(lab.get(events))))
    check("an unknown restriction is refused", until("the refusal", lambda: "conf:3: plugin" in lab.logs("refused")))
    check("another unknown option warns", "pid_file" in lab.logs("site"))


def clients(site: Site) -> None:
    for options in [[], ["-u", "admin", "-P", "second"], ["-u", "nobody", "-P", "first"]]:
        check(f"the login {options} is refused", "not authorised" in site.publish("a", "b", *options))
    for version in ["mqttv31", "mqttv311", "mqttv5"]:
        session = [*ADMIN, "-V", version, "-c", "-i", version, "-q", "2"]
        run("mosquitto_sub", "-h", site.host, "-t", version, "-E", *session)
        for qos in "12":
            site.publish(version, qos, *ADMIN, "-V", version, "-q", qos)
        check(f"{version}: a session keeps its messages", site.receive(version, 2, *session, "-F", "%q %p"), ["1 1", "2 2"])
    site.publish("kept", "value", *ADMIN, "-r")
    check("a message is retained", site.receive("kept", 1, *ADMIN, "-F", "%r %p"), ["1 value"])
    check("the ACL refuses a write", "Not authorized" in site.publish("kept", "forged", *METER, "-r", "-V", "5"))
    check("and a subscription", "denied" in site.receive("kept", 1, *METER)[0])
    watcher = site.admin("watcher").subscribe("will")
    will = ["--will-topic", "will", "--will-payload", "gone"]
    site.lab.spawn("dying", "mosquitto_sub", "-h", site.host, "-t", "kept", "-i", "dying", *ADMIN, *will)
    until("the client with a will", lambda: '"dying" connected' in site.lab.logs("site"))
    site.lab.kill("dying")
    check("a killed client's will is published", watcher.payloads(1), ["gone"])

    members = [site.admin(f"member{number}").subscribe("$share/workers/jobs") for number in range(3)]
    members.pop().close()
    request = properties("PUBLISH", ResponseTopic="done", CorrelationData=b"7", UserProperty=[("b", "1"), ("a", "2")])
    for number in range(20):
        watcher.client.publish("jobs", str(number), 1, properties=request)
    until("the jobs", lambda: sum(len(member.messages) for member in members) >= 20)
    jobs = sorted(int(payload) for member in members for payload in member.payloads(1))
    check("a group's present members share all messages", jobs, list(range(20)))
    check("with their properties", members[0].messages[0].properties.json(), request.json())
    large = os.urandom(100_000).hex()
    watcher.client.publish("will", large, 2)
    check("a message of 200 kB passes", watcher.payloads(2)[1] == large)
    stalled = site.admin("stalled").subscribe("flood", 0)
    stalled.client.loop_stop()
    for _ in range(60):
        watcher.client.publish("flood", large, 1).wait_for_publish(60)
    check("a client that reads nothing loses messages", metrics(site.host)['dropped_messages_total{reason="slow_client"}'] > 0)
    check("and closing its connection holds nobody up", site.publish("a", "1", *ADMIN, "-i", "stalled"), "")
    check("nor anything later", site.receive("kept", 1, *ADMIN), ["value"])
    for peer in [watcher, *members]:
        peer.close()


def encryption(site: Site) -> None:
    work = site.lab.work
    trust = ["--cafile", f"{work}/ca.crt", "--insecure"]
    check("a client subscribes over TLS", site.receive("kept", 1, *ADMIN, "-p", "8883", *trust), ["value"])
    device = ["-p", "8884", *trust, "-V", "5", "--cert", f"{work}/device.crt", "--key", f"{work}/device.key"]
    check("a certificate names the user", site.publish("devices/device/a", "1", *device), "")
    check("to whom the ACL applies", "Not authorized" in site.publish("devices/admin/a", "1", *device, *ADMIN))
    check("without one, the client is refused", site.publish("a", "1", "-p", "8884", *trust, *ADMIN) != "")
    with socket.create_connection((site.host, 8883), timeout=30):
        check("a silent handshake holds nobody up", site.publish("a", "1", *ADMIN, "-p", "8883", *trust), "")


def bridges(site: Site) -> None:
    lab, readings = site.lab, [str(number) for number in range(150)]
    run("mosquitto_pub", "-h", site.host, "-t", "site/power", "-q", "1", "-l", *METER, stdin="\n".join(readings))
    check("a bridge keeps its backlog", metrics(site.host)['queue_messages{kind="bridge",name="secure"}'], 150)
    tls = f"cafile {lab.work}/ca.crt\ncertfile {lab.work}/far.crt\nkeyfile {lab.work}/far.key\nrequire_certificate true"
    # The collector subscribes before the listener for the bridge opens.
    lab.start_mosquitto("far", site.far, site.far_port, "")
    Peer(site.far, site.far_port, "collector").subscribe("plants/#", 2).close()
    lab.stop("far")
    lab.start_mosquitto("far", site.far, site.far_port, f"listener {site.far_tls_port} {site.far}\n{tls}")
    collector = Peer(site.far, site.far_port, "collector")
    check("and sends it in order, over TLS with a certificate", collector.payloads(150), readings)
    check("under the remote prefix", {message.topic for message in collector.messages}, {"plants/one/power"})
    until("both bridges", lambda: metrics(site.host)['bridge_connected{bridge="five"}'])
    remote = Peer(site.far, site.far_port, "remote", 5).subscribe("five/#").subscribe("state/five")
    until("the bridge's state", lambda: remote.messages and remote.messages[-1].payload == b"1")
    local = site.admin("local").subscribe("site/#", 2).subscribe("five/#")
    for far, near_topic, far_topic in [(collector, "site/set", "plants/one/set"), (remote, "five/a", "five/a")]:
        far.messages.clear()
        local.messages.clear()
        turns = [(local, near_topic), (far, far_topic), (local, near_topic), (far, far_topic)]
        for number, (sender, topic) in enumerate(turns):
            sender.client.publish(topic, str(number), 2)
            received = [peer.payloads(number + 1) for peer in (local, far)]
        check(f"{near_topic} passes both ways, each message once", received, [["0", "1", "2", "3"]] * 2)
    for peer in [collector, remote, local]:
        peer.close()


def changes(site: Site) -> None:
    lab, meter = site.lab, Peer(site.host, 1883, "meter", 5, "meter", "second")
    run("mosquitto_passwd", "-H", "sha512-pbkdf2", "-b", lab.work / "passwords", "meter", "third")
    certificate(lab.work, "server")
    site.acl += "user meter\ntopic read kept\n"
    lab.configure("site", site.files())
    login = ["-u", "meter", "-P", "third"]
    check("a new password and ACL are taken up", until("the files", lambda: site.receive("kept", 1, *login) == ["value"]))
    check("the old password's client is disconnected", bool(until("the disconnection", lambda: meter.disconnections)))
    meter.close()
    renewed = (lab.work / "server.crt").read_text().strip()
    check("a renewed certificate is served", until("the certificate", lambda: site.served_certificate() == renewed))
    site.publish("mqttv5", "waiting", *ADMIN)
    site.more = "acl_fil x"
    lab.configure("site", site.files())
    until("the error", lambda: metrics(site.host) and "last valid version stays" in lab.logs("site"))
    check("an invalid configuration leaves the old one running", site.publish("a", "1", *ADMIN), "")
    site.more = "max_packet_size 5000\nlistener 8885\ncertfile /mosquitto/config/server.crt\nkeyfile /mosquitto/late/key"
    lab.configure("site", site.files())
    until("the missing key", lambda: metrics(site.host) and "/mosquitto/late/key" in lab.logs("site"))
    lab.configure("site-late", {"key": (lab.work / "server.key").read_text()})
    until("the new configuration", lambda: metrics(site.host)["max_packet_bytes"] == 5000)
    session = [*ADMIN, "-V", "5", "-c", "-i", "mqttv5", "-q", "1"]
    check("a valid one is taken up once its Secret is there, and sessions go on", "waiting" in site.receive("kept", 2, *session))
    check("the container never restarted", lab.status("site")["containerStatuses"][0]["restartCount"], 0)


def scenario(lab: Lab) -> None:
    site = Site(lab)
    defaults(lab)
    for part in [clients, encryption, bridges, changes]:
        part(site)
    house(lab)
    edits(lab)


class Meter(threading.Thread):
    """Publishes numbered readings, with at most 20 unacknowledged ones."""

    def __init__(self, peer: Peer, topic: str, qos: int) -> None:
        super().__init__(daemon=True)
        self.peer, self.topic, self.qos = peer, topic, qos
        self.sent, self.size, self.is_running = 0, 100, True
        self.start()

    def run(self) -> None:
        while self.is_running:
            if self.sent - len(self.peer.acknowledged) < 20:
                self.peer.client.publish(self.topic, str(self.sent).ljust(self.size), self.qos)
                self.sent += 1
            time.sleep(0.01)

    def advance(self, count: int) -> None:
        goal = len(self.peer.acknowledged) + count
        until(f"acknowledgements for {self.topic}", lambda: len(self.peer.acknowledged) >= goal, 300)

    def finish(self, receiver: Peer) -> list[int]:
        """Stops, and returns the numbers that have arrived once the last one has."""
        self.is_running = False
        self.join()
        until("the last acknowledgement", lambda: len(self.peer.acknowledged) == self.sent, 300)
        until("the last reading", lambda: any(int(one.payload) == self.sent - 1 for one in receiver.messages[-50:]), 300)
        return [int(message.payload) for message in receiver.messages]


def faults(lab: Lab) -> None:
    seed = int(os.environ.get("SEED", random.randrange(1 << 32)))
    print(f"SEED={seed}", flush=True)
    chance, far = random.Random(seed), lab.node_address()
    port, storage = free_port(far), "max_queued_messages 0"
    lab.start_mosquitto("far", far, port, storage)
    collector = Peer(far, port, "collector").subscribe("readings")
    bridge = f"connection far\naddress {far}:{port}\ntopic readings out 1\nrestart_timeout 1"
    settings = f"listener 1883\nallow_anonymous true\nsampan_metrics_port {METRICS_PORT}\n{bridge}"
    lab.deploy("site", {"mosquitto.conf": settings}, claim="8Mi", memory="8Mi")
    lab.address("site")
    host = lab.service("site")
    counter = Peer(host, 1883, "counter").subscribe("pulses", 2)
    readings, pulses = Meter(Peer(host, 1883, "meter"), "readings", 1), Meter(Peer(host, 1883, "pulser"), "pulses", 2)

    def kill() -> None:
        time.sleep(chance.uniform(0, 1.5))
        lab.kill(NODE)
        lab.start_dev(NODE)

    def kills(count: int) -> None:
        for _ in range(count):
            readings.advance(30)
            kill()

    kills(3)
    lab.stop("far")
    kills(2)
    readings.advance(30)
    check("the backlog grows in the outage", metrics(host)['queue_messages{kind="bridge",name="far"}'] >= 60)
    # Another file takes most of the claim, so the volume is full before the log is.
    (next(lab.data_dir(NODE).glob("storage/*_site")) / "ballast").write_bytes(bytes(5 << 20))
    kill()
    readings.size = 4000
    until("a full volume", lambda: (now := metrics(host))["log_write_errors_total"] and not now["log_writable"], 300)
    kill()
    until("held-back messages", lambda: metrics(host)["held_back_messages_total"], 300)
    check("the broker starts on the full volume, and holds messages back", metrics(host)["log_writable"], 0)
    readings.size = 100
    lab.start_mosquitto("far", far, port, storage)
    kills(3)
    numbers = readings.finish(collector)
    check(f"all {readings.sent} readings have arrived, in order", list(dict.fromkeys(numbers)), list(range(readings.sent)))
    print(f"        {len(numbers) - readings.sent} of them twice")
    check(f"all {pulses.sent} messages of QoS 2 have arrived once", sorted(pulses.finish(counter)), list(range(pulses.sent)))
    check("the log is small again", until("the log", lambda: metrics(host)["log_bytes"] < 1 << 20))


def interop(lab: Lab, checkout: str) -> None:
    """The suites expect a topic that is denied, and that of MQTT 5 a limit of the keep-alive interval."""
    files = {"acl": "topic #\ntopic deny test/nosubscribe"}
    settings = "listener 1883\nallow_anonymous true\nacl_file /mosquitto/config/acl\n"
    suites = {"client_test": settings, "client_test5": settings + "max_keepalive 60"}
    failures = []
    for suite, text in suites.items():
        name = suite.replace("_", "-")
        lab.deploy(name, files | {"mosquitto.conf": text}, claim="64Mi")
        # The suites pass their own option for the host on to unittest, which takes it for --help.
        source = Path(checkout, "interoperability", f"{suite}.py").read_text().replace('"localhost"', f'"{lab.address(name)}"')
        command = [sys.executable, "-B", "-W", "ignore", "-c", source]
        done = subprocess.run(
            command, cwd=Path(checkout, "interoperability"), capture_output=True, text=True, timeout=900, check=False
        )
        print(suite, done.stderr[-3000:], flush=True)
        check(f"{suite} ran its tests", bool(re.search(r"^Ran \d\d+ tests", done.stderr, re.MULTILINE)))
        failures += [f"{suite}.{test}" for test in re.findall(r"^(?:FAIL|ERROR): (\w+)", done.stderr, re.MULTILINE)]
    # That test's client cannot decode "not authorized" in SUBACK.
    check("the failures are the known one", failures, ["client_test5.test_subscribe_failure"])


def main() -> None:
    harness.isolate_if_possible()
    with Lab(sys.argv[1]) as lab:
        lab.start()
        match sys.argv[2:]:
            case []:
                scenario(lab)
                compare(lab, "")
            case ["own"]:
                scenario(lab)
            case ["edits"]:
                house(lab)
                edits(lab)
            case ["mosquitto", *pattern]:
                compare(lab, "".join(pattern))
            case ["faults"]:
                faults(lab)
            case ["interop", checkout]:
                interop(lab, checkout)
            case other:
                raise Failure(f"unknown part {other}")


if __name__ == "__main__":
    main()
