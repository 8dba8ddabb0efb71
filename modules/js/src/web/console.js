// The methods of the console beyond its levels: assertions, groups, counters, timers and tables.
({ host, library, output }) => {
  const MAX_INDENT = 40;
  const MAX_ROWS = 100;

  const { format, inspect } = library("text");
  const counts = new Map();
  const timers = new Map();
  let depth = 0;

  function indent(change) {
    depth = Math.max(depth + change, 0);
    output.indent = " ".repeat(Math.min(2 * depth, MAX_INDENT));
  }

  function group(...values) {
    if (values.length) console.log(...values);
    indent(1);
  }

  function timeLog(label = "default", ...values) {
    if (!timers.has(`${label}`)) return console.warn(`the timer "${label}" does not exist`);
    console.log("%s: %sms", label, (performance.now() - timers.get(`${label}`)).toFixed(3), ...values);
  }

  function table(data, wanted) {
    if (typeof data !== "object" || data === null) return console.log(data);
    const all = data instanceof Map ? [...data] : Object.entries(data instanceof Set ? [...data] : data);
    const entries = all.slice(0, MAX_ROWS);
    const isRecord = (value) => typeof value === "object" && value !== null;
    const columns = wanted ?? [...new Set(entries.flatMap(([, value]) => (isRecord(value) ? Object.keys(value) : [])))];
    const hasValues = entries.some(([, value]) => !isRecord(value));
    const show = (value) => inspect(value, [data]);
    const rows = entries.map(([key, value]) => [
      format([key]),
      ...columns.map((column) => (isRecord(value) && column in value ? show(value[column]) : "")),
      ...(hasValues ? [isRecord(value) ? "" : show(value)] : []),
    ]);
    rows.unshift(["(index)", ...columns.map(String), ...(hasValues ? ["Values"] : [])]);
    const widths = rows[0].map((_, at) => Math.max(...rows.map((row) => row[at].length)));
    const lines = rows.map((row) => row.map((cell, at) => cell.padEnd(widths[at])).join(" | ").trimEnd());
    if (all.length > MAX_ROWS) lines.push(`... ${all.length - MAX_ROWS} more rows`);
    console.log(lines.join("\n"));
  }

  return {
    assert(condition, ...values) {
      if (!condition) console.error(values.length ? `Assertion failed: ${format(values)}` : "Assertion failed");
    },
    trace(...values) {
      console.log(host("describe", Object.assign(new Error(format(values)), { name: "Trace" })));
    },
    dir: (value) => console.log(inspect(value, [])),
    dirxml: (...values) => console.log(...values),
    table,
    group,
    groupCollapsed: group,
    groupEnd: () => indent(-1),
    // A log cannot be cleared, so this only ends the groups.
    clear: () => indent(-depth),
    count(label = "default") {
      counts.set(`${label}`, (counts.get(`${label}`) ?? 0) + 1);
      console.log(`${label}: ${counts.get(`${label}`)}`);
    },
    countReset(label = "default") {
      if (!counts.delete(`${label}`)) console.warn(`the counter "${label}" does not exist`);
    },
    time(label = "default") {
      if (timers.has(`${label}`)) console.warn(`the timer "${label}" exists already`);
      else timers.set(`${label}`, performance.now());
    },
    timeLog,
    timeEnd(label = "default") {
      timeLog(label);
      timers.delete(`${label}`);
    },
  };
};
