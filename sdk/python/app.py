"""The elected replica reads a meter every second and publishes the reading."""

from componentize_py_types import Err
from wit_world import exports
from wit_world.imports import api, atomics, logging, modbus, mqtt, readiness, shutdown
from wit_world.imports import wasi_config_store as config
from wit_world.imports import wasi_keyvalue_store as store


class Run(exports.Run):
    def run(self) -> None:
        bucket = store.open("default")
        election = api.Election.join("sample", 15)
        meter = modbus.Client.tcp("localhost:1502", 1000)
        broker = mqtt.Client.open("localhost:1883", "sample", "/var/lib/outbox", [])
        readiness.set_ready(True)
        while not shutdown.requested():
            if broker.poll(1000):
                continue
            try:
                if election.poll():
                    high, low = meter.read_input_registers(1, 0, 2)
                    text = f"reading {atomics.increment(bucket, 'readings', 1)}: {high << 16 | low} Wh"
                    topic = config.get("topic") or "energy"
                    broker.publish(mqtt.Message(topic, text.encode(), mqtt.Qos.AT_LEAST_ONCE, False, None))
                    logging.log(logging.Level.INFO, "sample", text)
            except Err as error:
                logging.log(logging.Level.WARN, "sample", str(error.value))
        api.Election.resign(election)
