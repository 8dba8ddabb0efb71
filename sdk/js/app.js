// The elected replica reads a meter every second and publishes the reading.
import { Election } from "sampan:library/api@0.1.0";
import * as modbus from "sampan:library/modbus@0.1.0";
import * as mqtt from "sampan:library/mqtt@0.1.0";
import { setReady } from "sampan:lifecycle/readiness@0.1.0";
import * as shutdown from "sampan:lifecycle/shutdown@0.1.0";
import * as config from "wasi:config/store@0.2.0-rc.1";
import { increment } from "wasi:keyvalue/atomics@0.2.0-draft2";
import * as store from "wasi:keyvalue/store@0.2.0-draft2";
import { log } from "wasi:logging/logging@0.1.0-draft";

export const run = {
  run() {
    const bucket = store.open("default");
    const election = Election.join("sample", 15);
    const meter = modbus.Client.tcp("localhost:1502", 1000);
    const broker = mqtt.Client.open("localhost:1883", "sample", "/var/lib/outbox", []);
    setReady(true);
    while (!shutdown.requested()) {
      try {
        if (broker.poll(1000) || !election.poll()) continue;
        const [high, low] = meter.readInputRegisters(1, 0, 2);
        const text = `reading ${increment(bucket, "readings", 1n)}: ${high * 65536 + low} Wh`;
        const payload = new TextEncoder().encode(text);
        broker.publish({ topic: config.get("topic") ?? "energy", payload, qos: "at-least-once", retain: false });
        log("info", "sample", text);
      } catch (error) {
        log("warn", "sample", JSON.stringify(error.payload ?? error.message));
      }
    }
    Election.resign(election);
  },
};
