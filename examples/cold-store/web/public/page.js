const SHOWN_READINGS = 10;
const [form, main, alert, readings, reports] = ["form", "main", "#alert", "#readings", "#reports"].map((name) => document.querySelector(name));

function addRow(table, position, values) {
  const row = table.insertRow(position);
  for (const value of values) row.insertCell().textContent = value;
}

function show({ time, celsius, amperes, failing }) {
  addRow(readings, 0, [new Date(time).toLocaleTimeString(), celsius, amperes]);
  readings.rows[SHOWN_READINGS]?.remove();
  alert.textContent = failing > 0.5 ? "The compressor may be failing." : "";
}

async function open() {
  const response = await fetch("/api/readings").catch(() => null);
  form.hidden = response?.status !== 401;
  main.hidden = !response?.ok;
  if (!form.hidden) return;
  if (main.hidden) return retry();

  alert.textContent = "";
  readings.replaceChildren();
  reports.replaceChildren();
  (await response.json()).forEach(show);
  const live = new EventSource("/api/live");
  live.onmessage = (event) => show(JSON.parse(event.data));
  live.onerror = () => {
    live.close();
    retry();
  };
  for (const { day, coldest, warmest } of await (await fetch("/api/reports")).json()) addRow(reports, -1, [day, coldest, warmest]);
}

function retry() {
  alert.textContent = "The device does not respond.";
  setTimeout(open, 3000);
}

form.onsubmit = async (event) => {
  event.preventDefault();
  const response = await fetch("/api/session", { method: "POST", body: new URLSearchParams(new FormData(form)) });
  alert.textContent = response.ok ? "" : await response.text();
  if (response.ok) await open();
};

await open();
