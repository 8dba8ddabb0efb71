# A rule that raises an alarm while the power is too high, and a page with the latest readings and the last day.
apiVersion: v1
kind: ConfigMap
metadata:
  name: rules
  annotations: {sampan.dev/substitute: disabled}
data:
  main.js: |
    import { publish } from "sampan";
    import * as history from "./history.js";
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
        if (fields.power !== undefined) history.add(meter, fields.power);
      },
    };

    export const schedules = { "0 * * * * *": history.endMinute };

    export function http(request) {
      switch (new URL(request.url).pathname) {
        case "/":
          return new Response(page, { headers: { "content-type": "text/html; charset=utf-8" } });
        case "/readings":
          return Response.json(Object.fromEntries(meters));
        case "/history":
          return Response.json(history.lastDay());
        default:
          return new Response("not found\n", { status: 404 });
      }
    }
  history.js: |
    // The mean power of each minute, in the store on the claim. To spare the flash card, five minutes are saved together.
    import { problems, store } from "sampan";

    const history = store.open("history");
    const HOUR = 3600;
    const DAY = 86400;
    const MAX_UNSAVED = 1000;
    // The readings of this minute, by their meter.
    const sums = new Map();
    let unsaved = [];
    let hasSaved = false;

    export function add(meter, watts) {
      const { total = 0, count = 0 } = sums.get(meter) ?? {};
      sums.set(meter, { total: total + watts, count: count + 1 });
    }

    export function endMinute(time) {
      const minute = Math.floor(time / 60000);
      for (const [meter, { total, count }] of sums) {
        unsaved.push({ meter, timestamp: minute * 60, watts: Math.round(total / count) });
      }
      sums.clear();
      // The first minute is saved at once, so that a new chart does not stay empty.
      if (unsaved.length > 0 && (minute % 5 === 0 || !hasSaved)) {
        // Alarms must go on while the history fails, as it does on a full volume.
        try {
          save();
          problems.clear("HistoryFailed");
        } catch (error) {
          problems.report("HistoryFailed", `${error.message}; check the claim "rules"`);
        }
      }
      // What could not be saved is tried again, as long as it leaves room in the heap.
      unsaved = unsaved.slice(-MAX_UNSAVED);
    }

    // Each hour of each meter has one key. The keys return after 25 hours, so the store does not grow.
    function save() {
      const hours = new Map();
      for (const { meter, timestamp, watts } of unsaved) {
        const key = `${Math.floor(timestamp / HOUR) % 25} ${meter}`;
        const known = hours.get(key) ?? history.get(key) ?? [];
        const earlier = known.filter(([other]) => other < timestamp && other > timestamp - HOUR);
        hours.set(key, [...earlier, [timestamp, watts]]);
      }
      for (const [key, points] of hours) history.set(key, points);
      unsaved = [];
      hasSaved = true;
    }

    // The pairs of timestamp and watts of each meter. Only saved minutes are shown, so a view writes nothing, and what
    // it has shown outlives a restart.
    export function lastDay() {
      const now = Date.now() / 1000;
      const meters = {};
      for (const key of history.keys()) {
        const meter = key.slice(key.indexOf(" ") + 1);
        meters[meter] ??= [];
        meters[meter].push(...history.get(key).filter(([timestamp]) => timestamp >= now - DAY && timestamp <= now));
      }
      for (const points of Object.values(meters)) points.sort(([one], [other]) => one - other);
      return meters;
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
      figure { margin: 0 0 2rem; }
      figcaption { font-weight: bold; }
      svg { width: 100%; overflow: visible; font-size: 12px; fill: currentColor; }
      svg line { stroke: #8884; }
      svg path { fill: none; stroke: #28c; stroke-width: 2; stroke-linecap: round; stroke-linejoin: round; }
    </style>
    <h1>Gateway</h1>
    <p id="status"></p>
    <main></main>
    <section id="charts"></section>
    <template>
      <figure><figcaption></figcaption><svg viewBox="0 0 480 190" role="img"></svg></figure>
    </template>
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

      function chart([meter, points]) {
        const figure = document.querySelector("template").content.cloneNode(true);
        const svg = figure.querySelector("svg");
        const title = `${meter}: power in the last 24 hours`;
        figure.querySelector("figcaption").textContent = title;
        svg.setAttribute("aria-label", title);
        const draw = (name, attributes, text = "") => {
          const shape = svg.appendChild(document.createElementNS(svg.namespaceURI, name));
          for (const [key, value] of Object.entries(attributes)) shape.setAttribute(key, value);
          shape.textContent = text;
        };
        const end = Math.max(Date.now() / 1000, points.at(-1)[0]);
        const values = points.map(([, watts]) => watts);
        const low = Math.floor(Math.min(0, ...values) / 1000) * 1000;
        const high = Math.ceil(Math.max(1, ...values) / 1000) * 1000;
        const x = (timestamp) => 480 - ((end - timestamp) / 86400) * 420;
        const y = (watts) => 165 - ((watts - low) / (high - low)) * 150;
        for (const watts of [low, (low + high) / 2, high]) {
          draw("line", { x1: 60, x2: 480, y1: y(watts), y2: y(watts) });
          draw("text", { x: 54, y: y(watts) + 4, "text-anchor": "end" }, `${watts.toLocaleString()} W`);
        }
        for (const hours of [24, 18, 12, 6, 0]) {
          const timestamp = end - hours * 3600;
          const label = new Date(timestamp * 1000).toLocaleTimeString([], { timeStyle: "short" });
          draw("text", { x: x(timestamp), y: 185, "text-anchor": hours ? "middle" : "end" }, label);
        }
        // Minutes without a reading leave a gap, and a minute on its own is a dot.
        const step = ([timestamp, watts], at) => `${timestamp - points[at - 1]?.[0] <= 60 ? "L" : "M"}${x(timestamp)},${y(watts)}h0`;
        draw("path", { d: points.map(step).join("") });
        return figure;
      }

      async function refreshCharts() {
        const charts = document.querySelector("#charts");
        try {
          const meters = Object.entries(await (await fetch("history")).json());
          charts.replaceChildren(...(meters.length ? meters.map(chart) : ["The chart begins at the next full minute."]));
        } catch {
          charts.textContent = "The history is not available.";
        }
        setTimeout(refreshCharts, 20000);
      }
      refresh();
      refreshCharts();
    </script>
---
# The history is kept here, and alarms wait here while the broker is away.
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
            # The broker stores each alarm. It is stored here too only if that takes longer than this.
            - {name: SAMPAN_JS_WRITE_DELAY, value: 1s}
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
