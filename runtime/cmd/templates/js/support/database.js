// SQLite databases of the node.
import { Connection } from "fermyon:spin/sqlite@2.0.0";
import { query } from "sampan:sqlite/streaming@0.1.0";

const NO_LIMIT = 2n ** 64n - 1n;

export class Database {
  #connection;

  // Opens the file LABEL.db in /var/lib/sqlite.
  constructor(label = "default") {
    this.#connection = checked(() => Connection.open(label));
  }

  // Runs one statement with values for its `?`, and returns an object for each row.
  execute(statement, ...parameters) {
    const values = parameters.map(toValue);
    const { columns, rows } = checked(() => this.#connection.execute(statement, values));
    return rows.map((row) => toObject(columns, row));
  }

  // The same for a result of any size, whose rows are read one after the other.
  iterate(statement, ...parameters) {
    const values = parameters.map(toValue);
    return readRows(...checked(() => query(this.#connection, statement, values, NO_LIMIT)));
  }

  // Rolls back an open transaction. The end of the request, message or job does that too.
  close() {
    dispose(this.#connection);
  }
}

function* readRows({ columns, rows }, cursor) {
  try {
    for (; rows.length > 0; rows = cursor ? checked(() => cursor.next()) : []) {
      for (const row of rows) yield toObject(columns, row);
    }
  } finally {
    if (cursor) dispose(cursor);
  }
}

function toObject(columns, row) {
  return Object.fromEntries(columns.map((column, at) => [column, fromValue(row.values[at])]));
}

function dispose(resource) {
  resource[Symbol.dispose ?? Symbol.for("dispose")]();
}

function checked(call) {
  try {
    return call();
  } catch (error) {
    throw error.payload ? new Error(`SQLite: ${error.payload.val ?? error.payload.tag}`) : error;
  }
}

function toValue(value) {
  if (value === null) return { tag: "null" };
  if (typeof value === "string") return { tag: "text", val: value };
  if (ArrayBuffer.isView(value)) return { tag: "blob", val: new Uint8Array(value.buffer, value.byteOffset, value.byteLength) };
  if (typeof value === "boolean" || Number.isSafeInteger(value)) return { tag: "integer", val: BigInt(value) };
  if (typeof value === "number") return { tag: "real", val: value };
  if (typeof value !== "bigint") throw new TypeError(`SQLite cannot store a value of the type ${typeof value}`);
  if (BigInt.asIntN(64, value) !== value) throw new RangeError(`SQLite cannot store the integer ${value}`);
  return { tag: "integer", val: value };
}

// An integer becomes a BigInt only if a number cannot hold it.
function fromValue({ tag, val }) {
  if (tag === "null") return null;
  if (tag === "blob") return new Uint8Array(val);
  return tag === "integer" && Number.isSafeInteger(Number(val)) ? Number(val) : val;
}
