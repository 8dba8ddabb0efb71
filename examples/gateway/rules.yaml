# A rule that raises an alarm while the power is too high, and a page with the latest readings.
apiVersion: v1
kind: ConfigMap
metadata:
  name: rules
data:
  main.js: |
    import { publish } from "sampan";
    import page from "./index.html";

    const LIMIT = 2000;
    // The latest reading of each meter, by its topic.
    const meters = new Map();

    export const messages = {
      "modbus/+/+/readings": async (message) => {
        const { fields, timestamp } = message.json();
        const meter = message.topic.split("/").slice(1, 3).join("/");
        const before = meters.get(meter)?.overload;
        // A field that could not be read is absent.
        const overload = fields.power === undefined ? before : fields.power > LIMIT;
        if (overload !== before) {
          await publish(`alarms/${meter}`, { overload, power: fields.power, timestamp }, { retain: true });
        }
        meters.set(meter, { fields, overload, timestamp });
      },
    };

    export function http(request) {
      switch (new URL(request.url).pathname) {
        case "/":
          return new Response(page, { headers: { "content-type": "text/html; charset=utf-8" } });
        case "/readings":
          return Response.json(Object.fromEntries(meters));
        default:
          return new Response("not found\n", { status: 404 });
      }
    }
  index.html: |
    <!doctype html>
    <html lang="en">
    <meta name="viewport" content="width=device-width">
    <title>Gateway</title>
    <style>
      :root { color-scheme: light dark; font: 1.1rem/1.5 system-ui; }
      body { max-width: 30rem; margin: 2rem auto; padding: 0 1rem; }
      table { width: 100%; margin-bottom: 2rem; border-collapse: collapse; }
      caption { font-weight: bold; text-align: left; }
      td { padding: 0.3rem 0; border-bottom: 1px solid #8884; }
      td + td { text-align: right; font-variant-numeric: tabular-nums; }
      .overload caption { color: #e33; }
    </style>
    <h1>Gateway</h1>
    <p id="status"></p>
    <main></main>
    <script>
      const UNITS = { voltage: "V", current: "A", power: "W", energy: "Wh" };

      function table([meter, { fields, overload, timestamp }]) {
        const table = document.createElement("table");
        table.classList.toggle("overload", Boolean(overload));
        const isOld = Date.now() / 1000 - timestamp > 10;
        table.createCaption().textContent = meter + (isOld ? ": no recent reading" : overload ? ": overload" : "");
        const rows = Object.entries(fields).map(([name, value]) => [name, `${value.toLocaleString()} ${UNITS[name] ?? ""}`]);
        for (const cells of [...rows, ["read at", new Date(timestamp * 1000).toLocaleString()]]) {
          const row = table.insertRow();
          for (const cell of cells) row.insertCell().textContent = cell;
        }
        return table;
      }

      async function refresh() {
        const status = document.querySelector("#status");
        try {
          const meters = Object.entries(await (await fetch("readings")).json());
          document.querySelector("main").replaceChildren(...meters.map(table));
          status.textContent = meters.length ? "" : "No reading has arrived yet.";
        } catch {
          status.textContent = "The gateway does not respond.";
        }
        setTimeout(refresh, 1000);
      }
      refresh();
    </script>
---
# Alarms wait here while the broker is away.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: rules
spec:
  storageClassName: local-path-sized
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 100Mi}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: rules
spec:
  # Two pods with one client ID would disconnect each other.
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: rules}
  template:
    metadata:
      labels: {app: rules}
    spec:
      containers:
        - name: rules
          image: sampan/js
          ports: [{name: http, containerPort: 8080}]
          env:
            - {name: SAMPAN_MQTT_BROKER, value: "mqtt://broker:1883"}
            - {name: SAMPAN_MQTT_CLIENT_ID, value: rules}
            # This rule fails only for a message that is not a reading, which must not hold up the later ones.
            - {name: SAMPAN_MQTT_MAX_ATTEMPTS, value: "3"}
          volumeMounts:
            - {name: scripts, mountPath: /etc/scripts}
            - {name: data, mountPath: /data}
          resources: {requests: {memory: 3Mi}, limits: {memory: 8Mi}}
      volumes:
        - {name: scripts, configMap: {name: rules}}
        - {name: data, persistentVolumeClaim: {claimName: rules}}
---
apiVersion: v1
kind: Service
metadata:
  name: page
spec:
  selector: {app: rules}
  ports: [{name: http, port: 8080}]
