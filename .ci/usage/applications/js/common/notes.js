import { env } from "node:process";
import { config, sqlite } from "sampan";
import semver from "semver";

export { fail } from "./checks/failure.js";

// The top level has the pod's variables and configuration.
const upstream = env.UPSTREAM ?? "none";
if (upstream !== config.get("UPSTREAM")) throw new Error(`UPSTREAM is ${upstream}`);

const database = sqlite.open();

export async function relay(url, note) {
  const response = await fetch(url, { method: "POST", headers: { "x-note": "yes" }, body: note });
  if (!response.ok) throw new Error(`status ${response.status}`);
  return new Uint8Array(await response.arrayBuffer());
}

export function process(note) {
  database.execute("CREATE TABLE IF NOT EXISTS notes (body, title, size, weight, absent)");
  database.execute("INSERT INTO notes VALUES (?, ?, ?, ?, ?)", [note, semver.clean("v1.2.3"), -(2 ** 40), 0.5, null]);
  const [{ body, ...rest }] = database.execute("SELECT * FROM notes WHERE rowid = last_insert_rowid()");
  if (JSON.stringify(rest) !== '{"title":"1.2.3","size":-1099511627776,"weight":0.5,"absent":null}') throw new Error("wrong row");
  try {
    database.execute("SELECT * FROM missing");
    throw new Error("a missing table is no error");
  } catch (error) {
    if (!error.message.includes("no such table")) throw error;
  }
  let last;
  for (last of database.iterate("WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 40000) SELECT i FROM n"));
  if (last.i !== 40000) throw new Error("a large result lacks rows");
  return relay(upstream, body);
}

export function count() {
  return database.execute("SELECT count(*) AS count FROM notes")[0].count;
}
