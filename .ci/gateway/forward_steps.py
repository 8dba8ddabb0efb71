"""The steps of .ci/gateway/forward-scenario. A step is a function whose name says what must hold."""

import functools
import itertools
import json
import shutil
import ssl
import sys
import time
import urllib.error

from forward_lab import TOPIC, Lab, Receiver, get, reading, start_influxdb, start_prometheus
from harness import ADD_INTERFACE, free_port, isolate, run
from steps import run_steps

# An hour ago, at the start of a minute. VictoriaMetrics drops what is older than a month.
PAST = int(time.time()) // 60 * 60 - 3600
OFTEN = '[agent]\nflush_interval = "200ms"\n'


def influxdb(lab: Lab, database: str, keys: str = "") -> str:
    return f'[[outputs.influxdb]]\nurls = ["{lab.influxdb}"]\ndatabase = "{database}"\n{keys}\n'


def http(url: str, keys: str = "") -> str:
    return f'[[outputs.http]]\nurl = "{url}"\ndata_format = "json"\n{keys}\n'


def counted(name: str, numbers: range) -> list[str]:
    return [reading(name, PAST + number, n=number) for number in numbers]


def stored(lab: Lab, database: str, name: str) -> list[int]:
    return [row[1] for row in lab.query(database, f"select n from {name}")]


def restarts(lab: Lab) -> int:
    return int(lab.status()["containerStatuses"][0]["restartCount"])


def all_outputs_get_the_readings_of_both_pollers(lab: Lab) -> None:
    lab.start_victoria()
    lab.deploy(
        "all",
        f"""{OFTEN}{influxdb(lab, "plant")}
        [[outputs.influxdb_v2]]
          urls = ["{lab.victoria}"]
          bucket = "plant"
          name_prefix = "v2_"
        [[outputs.http]]
          url = "{lab.victoria}/api/v1/write"
          data_format = "prometheusremotewrite"
        [[outputs.prometheus_client]]
          listen = "127.0.0.1:{lab.ports["exporter"]}"
          namedrop = ["plc"]
        """,
    )
    lab.publish([reading("m", PAST, volts=230, on=True, text='a "b"'), reading("m", (PAST + 1) * 1000, volts=230.5)])
    lab.publish([f"m,name=meter volts=0.1 {PAST + 2}000000000"], "opcua/plc/readings")
    array = {f"wave[{index}]": index for index in range(10_000)}
    lab.publish([reading("plc", PAST, Quality="Good (0x0)", **array)], "opcua/plc/readings")
    ends = 'select Quality, "wave[0]", "wave[9999]" from plc'
    lab.expect("the array", lambda: lab.query("plant", ends), [[PAST, "Good (0x0)", 0, 9999]])
    rows = [[PAST, 230, True, 'a "b"'], [PAST + 1, 230.5, None, None], [PAST + 2, 0.1, None, None]]
    lab.expect("InfluxDB's rows", lambda: lab.query("plant", 'select volts, "on", text from m'), rows)
    lab.expect("the remote write", lambda: lab.export("m_volts"), [230, 230.5, 0.1])
    lab.expect("the write of version 2", lambda: lab.export("v2_m_volts"), [230, 230.5, 0.1])
    scrape = get(f"http://127.0.0.1:{lab.ports['exporter']}/metrics")
    assert 'm_volts{name="meter"} 0.1\n' in scrape, scrape
    assert not list(lab.path("data").glob("queues/*/*.log")), "readings were written to the disk"


def refused_readings_are_set_aside_and_can_be_tried_again(lab: Lab) -> None:
    lab.publish([reading("kept", PAST, n=0)])
    lab.expect("the first reading", lambda: stored(lab, "plant", "kept"), [0])
    lab.publish([*counted("kept", range(1, 30)), reading("kept", PAST + 30, n="thirty"), "{", *counted("kept", range(31, 50))])
    lab.expect("the other readings", lambda: stored(lab, "plant", "kept"), [*range(30), *range(31, 50)])
    lab.expect_problem("MessagesRejected", "/data/rejected.jsonl")

    def records() -> list[str]:
        return run(lab.sampan, "exec", lab.pod, "--", "cat", "/data/rejected.jsonl").splitlines()

    message, refused = map(json.loads, lab.wait("both records", lambda: len(lines := records()) >= 2 and lines or None))
    assert message["payload"] == "{", message
    assert "field type conflict" in refused["reason"], refused
    mended = refused | {"reading": refused["reading"].replace('"thirty"', "30")}
    lab.path("data/rejected.jsonl").write_text(json.dumps(mended))
    run(lab.sampan, "exec", lab.pod, "--", "mv", "/data/rejected.jsonl", "/data/retry.jsonl")
    lab.expect("the mended reading", lambda: stored(lab, "plant", "kept"), list(range(50)))
    lab.expect_no_problem()


def a_database_that_is_down_holds_up_no_other_and_loses_nothing_in_a_kill(lab: Lab) -> None:
    lab.stop("influxdb")
    lab.publish(counted("outage", range(2500)))
    lab.expect("the readings in VictoriaMetrics", lambda: lab.export("outage_n"), list(range(2500)))
    lab.expect_problem("PeerUnreachable", lab.influxdb)
    assert restarts(lab) == 0
    lab.kill_node()
    start_influxdb(lab, "127.0.0.1", lab.ports["influxdb"])
    lab.expect("the readings in InfluxDB", lambda: stored(lab, "plant", "outage"), list(range(2500)))
    lab.stop("victoria")


def nothing_is_acknowledged_before_it_has_arrived(lab: Lab) -> None:
    receiver = Receiver()
    receiver.status = 401
    config = f"{OFTEN}[[inputs.mqtt_consumer]]\nclient_id = 'held'\n{http(f'http://127.0.0.1:{receiver.server_port}')}"
    lab.deploy("held", config)
    # These are more than the forwarder keeps in memory.
    lab.publish(reading("held", PAST + number, n=number, text="x" * 5000) for number in range(400))
    lab.expect_problem("ConnectionRefused", "status 401")
    assert restarts(lab) == 0
    # The next pod has an empty volume.
    lab.deploy("held-again", config)
    lab.expect_problem("ConnectionRefused", "status 401")
    receiver.status = 204
    lab.expect("all readings once", lambda: [metric["fields"]["n"] for metric in receiver.metrics()], list(range(400)))
    lab.expect_no_problem()


def readings_that_prometheus_has_are_not_set_aside_but_a_late_one_is(lab: Lab) -> None:
    port = free_port()
    start_prometheus(lab, port)
    url = f"http://127.0.0.1:{port}/api/v1"
    config = f'{OFTEN}[[outputs.http]]\nurl = "{url}/write"\ndata_format = "prometheusremotewrite"\n'

    def samples() -> list[int]:
        series = json.loads(get(f"{url}/query?query=repeated_n[2h]"))["data"]["result"]
        return [int(value) for one in series for _, value in one["values"]]

    lab.deploy("repeats", config)
    lab.publish(counted("repeated", range(3)))
    lab.expect("the first readings", samples, list(range(3)))
    # A poller repeats its messages after a cut link.
    lab.publish(counted("repeated", range(5)))
    lab.expect("the readings after the repeated ones", samples, list(range(5)))

    lab.remove()
    lab.publish([reading("repeated", PAST - 1, n=-1)])
    # The window keeps the next messages unacknowledged, so that the broker repeats them after the kill.
    lab.deploy("repeats", f'{config}[[aggregators.basicstats]]\nperiod = "8760h"\n')
    lab.expect_problem("MessagesRejected", "out of order")
    rejected = lab.path("data/rejected.jsonl")

    lab.publish(counted("repeated", range(5, 8)))
    lab.expect("the readings before the kill", samples, list(range(8)))
    lab.kill_node()
    lab.publish(counted("repeated", range(8, 10)))
    lab.expect("the readings after the kill", samples, list(range(10)))
    # The API may still serve the log of the container that was killed.
    lab.wait("the line about the repeats", lambda: "skips repeated readings" in lab.log())
    assert {json.loads(line)["reading"].split()[1] for line in rejected.read_text().splitlines()} == {"n=-1"}
    rejected.unlink()
    lab.expect_no_problem()
    lab.stop("prometheus")


def a_full_volume_leaves_readings_with_the_broker(lab: Lab) -> None:
    data = lab.work / "pods/full/data"
    data.mkdir(parents=True)
    run("mount", "-t", "tmpfs", "-o", "size=256k", "tmpfs", data)
    working = Receiver()
    down = Receiver()
    down.status = 503
    outputs = "".join(http(f"http://127.0.0.1:{receiver.server_port}") for receiver in (working, down))

    def numbers(receiver: Receiver) -> set[int]:
        return {metric["fields"]["n"] for metric in receiver.metrics()}

    try:
        lab.deploy("full", OFTEN + outputs)
        (data / "filler").write_bytes(bytes(shutil.disk_usage(data).free))
        lab.publish(counted("full", range(1500)))
        lab.wait("the problem", lambda: "takes no readings" in lab.condition("sampan.dev/Problem").get("message", ""))
        assert restarts(lab) == 0
        lab.kill_node()
        down.status = 204
        for receiver in (working, down):
            lab.expect("all readings", functools.partial(numbers, receiver), set(range(1500)))
        lab.expect_no_problem()
        lab.remove()
    finally:
        run("umount", "--lazy", data)


def a_damaged_client_id_is_reported(lab: Lab) -> None:
    data = lab.work / "pods/damaged/data"
    data.mkdir(parents=True)
    (data / "client-id").write_bytes(bytes(16))
    lab.deploy("damaged", influxdb(lab, "damaged"))
    lab.expect_problem("DataLost", "SAMPAN_MQTT_CLIENT_ID")


def faulty_responses_end_only_their_connection(lab: Lab) -> None:
    receiver = Receiver()
    receiver.faults = [
        [b"\x00\xffno HTTP\r\n\r\n"],
        itertools.chain([b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"], itertools.repeat(b"1\r\nx\r\n" * 1000)),
        itertools.chain([b"HTTP/1.1 200 OK\r\nA: "], itertools.repeat(b"x" * 1000)),
        [b"HTTP/1.1 302 Found\r\nLocation: /login\r\nContent-Length: 0\r\n\r\n"],
        [b"HTTP/1.1 429 Later\r\nRetry-After: 1\r\nContent-Length: 0\r\n\r\n"],
    ]
    lab.deploy("faults", OFTEN + http(f"http://127.0.0.1:{receiver.server_port}"))
    lab.publish(["[" * 1000, "x" * 300_000, "a b=1 " * 40_000, json.dumps([{"": 0}] * 20_000), reading("after", PAST, n=1)])
    lab.expect("the reading", lambda: [metric["name"] for metric in receiver.metrics()], ["after"])
    assert not receiver.faults
    assert len(lab.path("data/rejected.jsonl").read_text().splitlines()) == 4
    assert restarts(lab) == 0


def tls_works_through_a_proxy_and_for_scrapes(lab: Lab) -> None:
    receiver = Receiver()
    lab.deploy("tls", OFTEN + http(f"http://127.0.0.1:{receiver.server_port}"))
    ca, ca_key, certificate, key = (lab.path(f"config/{name}") for name in ("ca.crt", "ca.key", "tls.crt", "tls.key"))
    create = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    run(*create, "-subj", "/CN=ca", "-out", ca, "-keyout", ca_key)
    leaf = ["-addext", "subjectAltName=DNS:localhost", "-addext", "basicConstraints=CA:FALSE", "-CA", str(ca), "-CAkey"]
    run(*create, "-subj", "/CN=localhost", "-out", certificate, "-keyout", key, *leaf, ca_key)
    key.chmod(0o644)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=ca)
    context.load_cert_chain(certificate, key)
    context.verify_mode = ssl.CERT_REQUIRED
    secure = Receiver(context)
    receiver.tunnel_port = secure.server_port
    identity = 'tls_cert = "/etc/config/tls.crt"\ntls_key = "/etc/config/tls.key"'
    config = f"""{OFTEN}
        [[outputs.prometheus_client]]
          listen = "127.0.0.1:{lab.ports["exporter"]}"
          basic_username = "a"
          basic_password = "b"
          {identity}
        [[outputs.influxdb_v2]]
          urls = ["https://localhost:{secure.server_port}"]
          http_proxy = "http://127.0.0.1:{receiver.server_port}"
          token = "secret"
          organization = "o"
          bucket = "b"
          {identity}
    """
    lab.configure(config)
    lab.wait("the edit", lambda: lab.log().count("loaded the config") == 2)
    # The scrape is larger than a socket's buffers.
    lab.publish(f"m,id={number} f=1 5" for number in range(8000))
    lab.expect_problem("ConnectionRefused", "tls_ca")
    assert lab.condition("sampan.dev/InvalidSettings").get("status") != "True", "a failed handshake would roll a Release back"
    url = f"https://localhost:{lab.ports['exporter']}/metrics"
    trust = ssl.create_default_context(cafile=ca)
    lab.expect("the scrape", lambda: get(url, {"Authorization": "Basic YTpi"}, trust).count("m_f{"), 8000)
    try:
        get(url, context=trust)
        raise AssertionError("a scrape needs no login")
    except urllib.error.HTTPError as error:
        assert error.code == 401
    lab.configure(config + 'tls_ca = "/etc/config/ca.crt"')
    lab.expect("the lines", lambda: sum(body.count(b"\n") for _, _, body in secure.requests), 8000)
    path, headers, _ = secure.requests[0]
    assert (path, headers["Authorization"]) == ("/api/v2/write?bucket=b&org=o", "Token secret")
    assert receiver.tunnels > 0


def a_backlog_behind_a_limit_of_20_does_not_wait_for_the_interval(lab: Lab) -> None:
    config = '[agent]\nflush_interval = "1h"\n' + influxdb(lab, "backlog")
    lab.deploy("backlog", config, lab.start_old_broker())
    lab.publish(counted("m", range(1000)))
    # The last batch waits for the interval if it is smaller than an earlier one.
    lab.expect("the readings", lambda: stored(lab, "backlog", "m")[:500], list(range(500)))


def windows_are_exact_through_a_kill_and_an_invalid_edit(lab: Lab) -> None:
    windows = '[[aggregators.basicstats]]\nperiod = "1m"\ndrop_original = true\nstats = ["count", "sum"]\n'
    lab.deploy("windows", OFTEN + influxdb(lab, "windows") + windows, lab.start_old_broker())
    # The last window has no end, so only the clock closes it.
    expected = [[PAST + start + 60, 60, sum(range(start, start + 60))] for start in range(0, 1200, 60)]
    lab.publish(counted("m", range(630)))
    lab.wait("the first windows", lambda: len(lab.query("windows", "select n_sum from m")) >= 3)
    lab.configure("[[outputs.influxdb]]\n\nurls = 5")
    lab.kill_node()
    lab.publish(counted("m", range(630, 1200)))
    lab.expect("the windows", lambda: lab.query("windows", "select n_count, n_sum from m"), expected)
    assert not lab.query("windows", "select n from m")
    lab.expect_problem("InvalidConfiguration", "telegraf.conf:3")


def all_limits_together_fit_into_8_mib(lab: Lab) -> None:
    receiver = Receiver()
    down = Receiver()
    down.status = 503
    config = f"""{OFTEN}
        [[aggregators.basicstats]]
          period = "1h"
        [[outputs.prometheus_client]]
          listen = "127.0.0.1:{lab.ports["exporter"]}"
        {http(f"http://127.0.0.1:{receiver.server_port}", 'content_encoding = "gzip"')}
        [[outputs.http]]
          url = "http://127.0.0.1:{down.server_port}"
          data_format = "prometheusremotewrite"
    """
    lab.deploy("limits", config)
    wide = [reading(f"wide{name}", PAST, **{f"f{field}": 1.5 for field in range(4000)}) for name in range(6)]
    many = json.dumps([json.loads(reading(f"m{name}", PAST, f=1)) for name in range(600)])
    lines = "\n".join(f"line,id={number} f=1 5" for number in range(2900))
    run("mosquitto_pub", "-p", str(lab.ports["broker"]), "-q", "1", "-t", TOPIC, "-s", stdin=lines)
    widest = reading("array", PAST, **{f"wave[{index}]": 1.5 for index in range(10_000)})
    lab.publish([*wide, widest, many, "x" * 500_000, *wide, reading("last", PAST, n=1)])

    def has_arrived() -> bool:
        get(f"http://127.0.0.1:{lab.ports['exporter']}/metrics")
        return any(b'"name":"last"' in body for _, _, body in receiver.requests)

    lab.wait("the last reading", has_arrived)
    lab.wait("the problem", lambda: "no room for more series" in lab.condition("sampan.dev/Problem").get("message", ""))
    assert restarts(lab) == 0


STEPS = [
    all_outputs_get_the_readings_of_both_pollers,
    refused_readings_are_set_aside_and_can_be_tried_again,
    a_database_that_is_down_holds_up_no_other_and_loses_nothing_in_a_kill,
    nothing_is_acknowledged_before_it_has_arrived,
    readings_that_prometheus_has_are_not_set_aside_but_a_late_one_is,
    a_full_volume_leaves_readings_with_the_broker,
    a_damaged_client_id_is_reported,
    faulty_responses_end_only_their_connection,
    tls_works_through_a_proxy_and_for_scrapes,
    a_backlog_behind_a_limit_of_20_does_not_wait_for_the_interval,
    all_limits_together_fit_into_8_mib,
    windows_are_exact_through_a_kill_and_an_invalid_edit,
]


def main(sampan: str, *names: str) -> None:
    # A step mounts a small volume.
    isolate(ADD_INTERFACE)
    with Lab(sampan) as lab:
        lab.start()
        run_steps(lab, [globals()[name] for name in names] or STEPS)


if __name__ == "__main__":
    main(*sys.argv[1:])
