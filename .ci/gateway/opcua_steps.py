"""The steps of .ci/gateway/opcua-scenario: opcua_steps.py SAMPAN KUBECTL [faults]."""

import hashlib
import logging
import ssl
import sys
import time
import tomllib

from harness import isolate_if_possible, until
from opcua_lab import Lab
from opcua_servers import NAMESPACE, PASSWORD, SOURCE_TIME, VARIABLES, call, issue, length, serve_bytes
from steps import run_steps

GOOD = "The operation succeeded. StatusGood (0x0)"
POLICIES = ["Basic128Rsa15", "Basic256", "Basic256Sha256", "Aes128_Sha256_RsaOaep", "Aes256_Sha256_RsaPss"]
SECURITY = [("None", "None")] + [(policy, mode) for policy in POLICIES for mode in ("Sign", "SignAndEncrypt")]
# The inputs that subscribe to the counter of the large controller.
LISTENERS = [f"{policy}-{mode}" for policy, mode in SECURITY]
LOGIN = 'username = "operator"\npassword = "${PASSWORD}"\n'
OWN_CERTIFICATE = 'certificate = "/etc/opcua/client.der"\nprivate_key = "/etc/opcua/client.key"\n'
EVENTS = """
[[inputs.opcua_listener.events]]
  fields = ["Severity", "Message"]
  source_names = ["Server"]
  event_type_node = { id = "i=2041" }
  node_ids = [{ id = "ns=0;i=2253" }]
"""


def node(name: str, more: str = "") -> str:
    return f'{{ name = "{name}", id = "nsu={NAMESPACE};s={name}"{more} }}'


def add_input(lab: Lab, kind: str, name: str, port: int, keys: str, *nodes: str, tables: str = "") -> None:
    # The timeouts are long, because the machine may be busy.
    defaults = {"request_timeout": "30s", "connect_timeout": "30s"} | ({"interval": "1s"} if kind == "opcua" else {})
    keys += "".join(f'\n{key} = "{value}"' for key, value in defaults.items() if key not in keys)
    head = f'[[inputs.{kind}]]\nname = "{name}"\nendpoint = "opc.tcp://127.0.0.1:{port}"'
    lab.inputs[name] = f"{head}\n{keys}\nnodes = [{', '.join(nodes)}]\n{tables}"


def remove_inputs(lab: Lab, *names: str) -> None:
    since = len(lab.messages)
    for name in names:
        del lab.inputs[name]
    lab.apply_map()
    until("the end of their statuses", lambda: all(None in lab.received(f"{name}/status", since) for name in names))


def count_on(lab: Lab, names: list[str]) -> None:
    """Changes the counters, and waits until these inputs have published that."""
    since = len(lab.messages)
    for controller in (lab.plc, lab.small):
        call(controller.set("Counter", since))
    for name in names:
        lab.expect_value(name, "Counter", since, since)


def the_pod_becomes_ready(lab: Lab) -> None:
    lab.start_peers()
    lab.start_gateway()
    plc = lab.plc.port
    for policy, mode in SECURITY:
        keys = f'security_policy = "{policy}"\nsecurity_mode = "{mode}"\n{LOGIN}'
        add_input(lab, "opcua_listener", f"{policy}-{mode}", plc, keys, node("Counter"))
    names = ["Level", "Energy", "Model", "Running", "Started", "Phases", "Range", "Sensor", "Missing"]
    keys = f'{OWN_CERTIFICATE}remote_certificate = "/etc/opcua/trusted"\ntimestamp = "source"\ntags = {{ site = "hall" }}'
    add_input(lab, "opcua", "values", plc, keys, *map(node, names))
    keys = 'user_certificate = "/etc/opcua/user.pem"\nuser_private_key = "/etc/opcua/user.key"\n'
    deadband = node("Pressure", ', monitoring_params.data_change_filter = { deadband_type = "Absolute", deadband_value = 5 }')
    add_input(lab, "opcua_listener", "changes", plc, keys, deadband, node("Curve"), node("Sensor"), tables=EVENTS)
    writable = [node(name, ", writable = true") for name in ("Level", "Phases", "Slow", "Locked", "Model")]
    add_input(lab, "opcua", "small", lab.small.port, "", *writable, node("Limit", ", writable = true, max = 63"), node("Counter"))
    patterns = 'browse.paths = [{ pattern = "Tank/{Counter,L*}", name = "tank" }]'
    add_input(lab, "opcua_listener", "found", lab.small.port, patterns)
    lab.apply_map()
    lab.start_pod()
    lab.wait_ready(True)


def each_policy_and_mode_carries_a_login_and_values(lab: Lab) -> None:
    count_on(lab, LISTENERS)
    for policy, mode in SECURITY:
        _, used_policy, used_mode, _ = lab.plc.logins_of(f"{policy}-{mode}")[-1]
        assert (used_policy, used_mode.rstrip("_")) == (policy, mode), (used_policy, used_mode)
    assert lab.plc.passwords.count(PASSWORD) >= len(SECURITY), lab.plc.passwords


def certificates_come_from_secrets_and_auto_takes_the_strongest_endpoint(lab: Lab) -> None:
    lab.expect("values/readings")
    lab.expect("changes/readings")
    expected = ("Aes256_Sha256_RsaPss", "SignAndEncrypt", (lab.work / "client.der").read_bytes())
    assert lab.plc.logins_of("values")[-1][1:] == expected
    assert (lab.work / "user.der").read_bytes() in lab.plc.user_certificates
    generated = ssl.PEM_cert_to_DER_cert(lab.k("exec", "opcua", "--", "opcua", "certificate"))
    assert lab.plc.logins_of("changes")[-1][3] == generated


def readings_have_telegrafs_shape_and_their_sources_time(lab: Lab) -> None:
    tags = {"id": f"nsu={NAMESPACE};s=Level", "site": "hall"}
    milliseconds = SOURCE_TIME.timestamp() * 1000
    expected = {"name": "values", "tags": tags, "fields": {"Level": 0.1, "Quality": GOOD}, "timestamp": milliseconds}
    assert lab.expect_value("values", "Level", 0.1) == expected
    values = {"Energy": 2**64 - 1, "Model": 'A"b', "Running": True, "Started": "2024-05-06T07:08:09Z", "Phases[2]": 3}
    for field, value in values.items():
        lab.expect_value("values", field, value)
    reading = lab.expect_value("changes", "Curve[8999]", 0.5)
    assert reading["source_timestamp"] == milliseconds and 0 <= time.time() - reading["timestamp"] / 1000 < 3600


def a_bad_value_is_named_and_never_published(lab: Lab) -> None:
    status = lab.expect_error("values", "BadNodeIdUnknown")
    assert status["state"] == "partial" and [key.split()[0] for key in status["errors"]] == ["Missing", "Range", "Sensor"], status
    for name in ("values", "changes"):
        reading = lab.expect(f"{name}/readings", lambda reading: reading["tags"].get("id", "").endswith("Sensor"))
        assert list(reading["fields"]) == ["Quality"] and "UncertainLastUsableValue" in reading["fields"]["Quality"], reading
    call(lab.plc.set("Sensor", 2.0))
    lab.expect_value("changes", "Sensor", 2.0)
    until("a status without errors", lambda: lab.received("changes/status")[-1]["state"] == "ok")


def a_listener_gets_changes_beyond_the_deadband_and_events(lab: Lab) -> None:
    for value in (1.0, 10.0):
        call(lab.plc.set("Pressure", value))
    lab.expect_value("changes", "Pressure", 10.0)
    pressures = {reading["fields"].get("Pressure") for reading in lab.received("changes/readings")}
    assert pressures == {None, 0.0, 10.0}, pressures
    call(lab.plc.raise_event("too hot", 700))
    event = lab.expect_value("changes", "Message", "too hot")
    assert (event["name"], event["fields"]["Severity"], event["tags"]["node_id"]) == ("opcua_event", 700, "i=2253"), event


def sessions_outlive_their_tokens(lab: Lab) -> None:
    until("renewals", lambda: all(lab.plc.renewals[f"sampan {name}"] >= 3 for name in LISTENERS))
    # Twelve secure channels that are renewed every three seconds keep the pod busy with RSA. With a small share of a core,
    # each turn of its loop then takes seconds, and the later steps, which connect again, would take minutes.
    lab.plc.has_short_tokens = False
    count_on(lab, LISTENERS)
    assert all(len(lab.plc.logins_of(name)) == 1 for name in LISTENERS), [login[0] for login in lab.plc.logins]
    print(f"        {lab.memory():.1f} MiB with {len(lab.inputs)} inputs")


def a_server_that_takes_few_nodes_at_a_time_is_polled_browsed_and_subscribed_to(lab: Lab) -> None:
    count_on(lab, ["small", "found"])
    lab.expect_value("found", "Locked", 0)
    fields = {(reading["name"], field) for reading in lab.received("found/readings") for field in reading["fields"]}
    assert fields == {("tank", field) for field in ("Counter", "Level", "Limit", "Locked", "Quality")}, fields


def browse_prints_nodes_for_the_map(lab: Lab) -> None:
    sessions = lab.plc.sessions()
    output = lab.k("exec", "opcua", "--", "opcua", "browse", "values")
    assert tomllib.loads(output)["nodes"] == [{"name": name, "id": f"ns=2;s={name}"} for name in VARIABLES], output
    assert "# Tank/Limit: Uint16 16, can be written" in output and f"# ns=2 is {NAMESPACE}" in output, output
    assert lab.plc.sessions() == sessions


def commands_are_converted_checked_and_written_once(lab: Lab) -> None:
    command = {"value": 32, "id": "a", "timestamp": time.time()}
    for field, payload, status, value in (
        ("Limit", command, "written", 32),
        ("Limit", command, "refused", None),
        ("Limit", 64, "refused", None),
        ("Limit", -1, "refused", None),
        ("Limit", 1.5, "refused", None),
        ("Counter", 1, "refused", None),
        ("Level", 2, "written", 2.0),
        ("Phases", [4, 5], "written", [4, 5]),
        ("Locked", 1, "failed", 0),
        ("Slow", 7, "unknown", None),
    ):
        result = lab.command("small", field, payload)
        assert (result["status"], result.get("value")) == (status, value), result
    count_on(lab, ["small"])
    expected = [("Limit", 32, "UInt16"), ("Level", 2.0, "Float"), ("Phases", [4, 5], "Int16")]
    assert lab.small.writes == [*expected, ("Locked", 1, "Int32"), ("Slow", 7, "Int32")], lab.small.writes


def a_malformed_or_oversized_response_ends_only_its_connection(lab: Lab) -> None:
    remove_inputs(lab, "found")
    for garbage, error in (
        (length(1) + b"\x01" + b"\x17\x01" * 30_000, "nested too deeply"),
        (length(1) + b"\x01\x16\0\0\x02" + length(2**31 - 1), "a length exceeds the message"),
        (bytes(2 << 20), "too large"),
    ):
        # On a busy machine, the short token may expire while the server is still encoding the response.
        for _ in range(3):
            since = len(lab.messages)
            lab.small.garbage = garbage
            status = lab.expect("small/status", lambda status: bool(status) and bool(status["errors"]), since)
            count_on(lab, ["small"])
            if error in str(status["errors"]):
                break
        assert error in str(status["errors"]), status
    assert lab.restarts() == 0 and all(len(lab.plc.logins_of(name)) == 1 for name in LISTENERS)


def refusals_and_mute_servers_are_problems_and_delay_no_other(lab: Lab) -> None:
    add_input(lab, "opcua", "wrong", lab.plc.port, 'username = "operator"\npassword = "hunter2"', node("Level"))
    add_input(lab, "opcua", "plain", lab.small.port, LOGIN, node("Level"))
    add_input(lab, "opcua", "untrusted", lab.plc.port, 'remote_certificate = "/etc/opcua/user.pem"', node("Level"))
    add_input(lab, "opcua", "mute", serve_bytes(b""), 'connect_timeout = "10m"', node("Level"))
    add_input(lab, "opcua", "web", serve_bytes(b"HTTP/1.1 400 Bad Request\r\n\r\n"), "", node("Level"))
    lab.apply_map()
    lab.expect_error("wrong", "BadUserAccessDenied; check auth_method")
    lab.expect_error("plain", "allow_plaintext_password")
    lab.expect_error("untrusted", "neither in remote_certificate")
    lab.expect_error("web", "not OPC UA")
    lab.expect_problem("wrong: the server responds with BadUserAccessDenied", "plain: the password")
    count_on(lab, ["small", *LISTENERS])
    assert not lab.small.passwords and not lab.plc.logins_of("untrusted") and lab.condition("Ready")["status"] == "True"
    assert "hunter2" not in lab.k("logs", "opcua") + lab.problems()
    add_input(lab, "opcua", "plain", lab.small.port, f"{LOGIN}allow_plaintext_password = true", node("Level"))
    remove_inputs(lab, "wrong", "untrusted", "mute", "web")
    lab.expect("plain/readings")
    remove_inputs(lab, "plain")


def listeners_resume_their_sessions_and_a_poller_leaves_none_behind(lab: Lab) -> None:
    sessions = lab.plc.sessions()
    call(lab.plc.cut())
    until("a new session", lambda: len(lab.plc.logins_of("values")) == 2)
    count_on(lab, LISTENERS)
    assert all(len(lab.plc.logins_of(name)) == 1 for name in LISTENERS), [login[0] for login in lab.plc.logins]
    assert lab.plc.sessions() == sessions == len(LISTENERS) + 2, (lab.plc.sessions(), sessions)


def a_restarted_server_is_read_again_though_its_namespaces_have_moved(lab: Lab) -> None:
    since = len(lab.messages)
    call(lab.plc.stop())
    lab.expect("values/status", lambda status: status["state"] == "unreachable", since)
    call(lab.plc.start("urn:test:other"))
    count_on(lab, LISTENERS)
    lab.expect_value("values", "Level", 0.1, len(lab.messages))


def a_bad_map_leaves_the_old_one_running_also_after_a_restart(lab: Lab) -> None:
    lab.apply_map('[[inputs.opcua]]\nsecurity_mode = "Encrypt"\n')
    lab.expect_problem("telegraf.conf:2: security_mode must be one of")
    lab.k("delete", "pod", "opcua")
    assert (lab.plc.sessions(), lab.small.sessions()) == (0, 0)
    lab.start_pod()
    lab.wait_ready(True)
    count_on(lab, ["small", *LISTENERS])
    lab.expect_problem("telegraf.conf:2:")
    assert len({certificate for *_, certificate in lab.plc.logins_of(LISTENERS[-1])}) == 1


def a_subscription_that_goes_silent_is_replaced(lab: Lab) -> None:
    # The renewals of the new channel tell the time below.
    lab.plc.has_short_tokens = True
    add_input(lab, "opcua_listener", "watched", lab.plc.port, 'request_timeout = "5s"', node("Counter"), node("Late"))
    remove_inputs(lab, *LISTENERS, "changes")
    count_on(lab, ["watched"])
    since = len(lab.messages)
    lab.plc.ignores_publish = True
    lab.expect_error("watched", "has gone silent", since)
    since = len(lab.messages)
    logins = len(lab.plc.logins_of("watched"))
    until("the end of another silent session", lambda: len(lab.plc.logins_of("watched")) >= logins + 2)
    assert all(status["state"] == "unreachable" for status in lab.received("watched/status", since))
    lab.plc.ignores_publish = False
    count_on(lab, ["watched"])
    # Each renewal takes three seconds, in which the server's clock changes.
    goal = lab.plc.renewals["sampan watched"] + 3
    until("changes of the clock", lambda: lab.plc.renewals["sampan watched"] >= goal)
    call(lab.plc.stop_sampling())
    lab.expect_error("watched", "has stopped reporting changes", since)
    count_on(lab, ["watched"])


def lost_notifications_are_named_and_the_values_fetched_anew(lab: Lab) -> None:
    since = len(lab.messages)
    call(lab.plc.lose_message())
    lab.expect_error("watched", "has lost notifications", since)
    lab.expect_problem("watched: notifications were lost on their way")
    lab.expect("watched/readings", since=since)


def a_node_that_appears_later_is_found_and_subscribed_to(lab: Lab) -> None:
    patterns = 'browse.paths = [{ pattern = "Added/Late" }]'
    add_input(lab, "opcua", "early-poller", lab.plc.port, patterns)
    add_input(lab, "opcua_listener", "early-listener", lab.plc.port, patterns, tables=EVENTS)
    lab.apply_map()
    early = ["early-poller", "early-listener"]
    for name in early:
        lab.expect_error(name, "no variable matches")
    call(lab.plc.add("Late"))
    for name in ["watched", *early]:
        lab.expect_value(name, "Late", 7)
    call(lab.plc.raise_event("still here", 1))
    lab.expect_value("early-listener", "Message", "still here")
    remove_inputs(lab, *early)


def a_changed_secret_is_taken_up(lab: Lab) -> None:
    since = len(lab.messages)
    lab.apply_certificates("user.pem")
    lab.expect_error("values", "neither in remote_certificate", since)
    lab.apply_certificates("user.key")
    lab.expect_problem("remote_certificate names /etc/opcua/trusted")
    lab.apply_certificates("plc.der")
    lab.expect("values/readings", since=len(lab.messages))
    remove_inputs(lab, "values")


def thousands_of_nodes_fit_into_the_memory(lab: Lab) -> None:
    names = [f"Value{number}" for number in range(3000)]
    call(lab.plc.add(*names))
    for kind in ("opcua", "opcua_listener"):
        keys = 'browse.paths = [{ pattern = "Added/*" }]' + ('\ninterval = "1h"' if kind == "opcua" else "")
        add_input(lab, kind, kind, lab.plc.port, keys)
    lab.apply_map()
    until(
        "all values", lambda: all(len(lab.received(f"{kind}/readings")) >= 3000 for kind in ("opcua", "opcua_listener")), 300, 1
    )
    assert lab.restarts() == 0
    print(f"        {lab.memory():.1f} MiB with 3,000 polled and 3,000 subscribed nodes")
    remove_inputs(lab, "opcua", "opcua_listener")


def a_server_that_loses_its_security_or_changes_its_certificate_is_refused(lab: Lab) -> None:
    issue(lab.work, "new", bits=4096)
    fingerprint = hashlib.sha256((lab.work / "new.der").read_bytes()).hexdigest()
    cure = f'remote_fingerprint = "{fingerprint}"'
    for chain, problem in (([], "offers no signed endpoint"), (["new"], cure)):
        call(lab.plc.stop())
        logins = len(lab.plc.logins)
        lab.plc.chain = chain
        call(lab.plc.start())
        lab.expect_problem(problem)
        assert len(lab.plc.logins) == logins
    add_input(lab, "opcua_listener", "watched", lab.plc.port, f'{cure}\n{LOGIN}request_timeout = "5s"', node("Counter"))
    lab.apply_map()
    count_on(lab, ["watched"])


def a_frozen_server_makes_the_pod_unready_with_a_problem_of_the_peer(lab: Lab) -> None:
    remove_inputs(lab, "small")
    until("the end of all problems", lambda: not lab.problems(), pause=0.5)
    lab.plc.is_frozen = True
    lab.wait_ready(False)
    lab.expect_problem("the server has not responded in time")
    assert lab.condition("sampan.dev/Problem")["reason"] == "PeerUnreachable"
    lab.plc.is_frozen = False
    count_on(lab, ["watched"])
    assert lab.plc.sessions() == 1


def a_forged_discovery_gets_no_password(lab: Lab) -> None:
    since = len(lab.messages)
    passwords = len(lab.plc.passwords)
    lab.plc.hides_encryption = True
    call(lab.plc.cut())
    lab.expect_error("watched", "a more secure endpoint", since)
    assert len(lab.plc.passwords) == passwords
    lab.plc.hides_encryption = False
    count_on(lab, ["watched"])


STEPS = [
    the_pod_becomes_ready,
    each_policy_and_mode_carries_a_login_and_values,
    certificates_come_from_secrets_and_auto_takes_the_strongest_endpoint,
    readings_have_telegrafs_shape_and_their_sources_time,
    a_bad_value_is_named_and_never_published,
    a_listener_gets_changes_beyond_the_deadband_and_events,
    sessions_outlive_their_tokens,
    a_server_that_takes_few_nodes_at_a_time_is_polled_browsed_and_subscribed_to,
    browse_prints_nodes_for_the_map,
    commands_are_converted_checked_and_written_once,
    a_malformed_or_oversized_response_ends_only_its_connection,
    refusals_and_mute_servers_are_problems_and_delay_no_other,
    listeners_resume_their_sessions_and_a_poller_leaves_none_behind,
    a_restarted_server_is_read_again_though_its_namespaces_have_moved,
    a_bad_map_leaves_the_old_one_running_also_after_a_restart,
]
FAULTS = [
    a_subscription_that_goes_silent_is_replaced,
    lost_notifications_are_named_and_the_values_fetched_anew,
    a_node_that_appears_later_is_found_and_subscribed_to,
    a_changed_secret_is_taken_up,
    thousands_of_nodes_fit_into_the_memory,
    a_server_that_loses_its_security_or_changes_its_certificate_is_refused,
    a_frozen_server_makes_the_pod_unready_with_a_problem_of_the_peer,
    a_forged_discovery_gets_no_password,
]


def main(sampan: str, kubectl: str, part: str = "") -> None:
    isolate_if_possible()
    with Lab(sampan, kubectl) as lab:
        logging.basicConfig(filename=lab.work / "asyncua.log", level=logging.ERROR)
        run_steps(lab, STEPS + {"": [], "faults": FAULTS}[part])


if __name__ == "__main__":
    main(*sys.argv[1:])
