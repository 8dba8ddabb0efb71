// The databases of the node's SQLite. All calls of a script share one connection to each, so a transaction cannot wait.
({ host, isBytes, toBytes }) => {
  /** What a value costs in memory beside its content. */
  const VALUE_BYTES = 16;
  const FIRST_WORD = /^(?:[\s;]|--.*|\/\*[^]*?\*\/)*(\w*)/;
  /** A string, a quoted name, a comment, or a semicolon outside of them. */
  const TOKEN = /'[^']*'|"[^"]*"|`[^`]*`|\[[^\]]*\]|--.*|\/\*[^]*?(?:\*\/|$)|;/g;

  function toParameter(value) {
    if (isBytes(value)) return toBytes(value);
    if (typeof value === "boolean") return Number(value);
    if (typeof value === "bigint" && BigInt.asIntN(64, value) !== value) throw new RangeError("an integer has at most 64 bits");
    if (value === null || ["string", "number", "bigint"].includes(typeof value)) return value;
    throw new TypeError("a parameter must be a string, a number, a boolean, bytes or null");
  }

  /** The node copies a result into the container whole, which could end it. So SQLite measures the result first. */
  function checkSize(name, statement, parameters) {
    const limit = 2 * host("maxBytes");
    const query = `(${statement.replace(TOKEN, (token) => (/^[;/-]/.test(token) ? " " : token))})`;
    let columns;
    try {
      [columns] = host("execute", name, `SELECT * FROM ${query} LIMIT 0`, ...parameters);
    } catch {
      // It writes, or has a mistake that the statement itself will show.
      return;
    }
    const sizes = columns.map((column) => `total(${VALUE_BYTES} + ifnull(length(CAST("${column.replaceAll('"', '""')}" AS BLOB)), 0))`);
    const rows = Math.ceil(limit / VALUE_BYTES / columns.length) + 1;
    const [, ...bytes] = host("execute", name, `SELECT ${sizes} FROM (SELECT * FROM ${query} LIMIT ${rows})`, ...parameters);
    if (bytes.reduce((sum, more) => sum + more) > limit) {
      throw new RangeError(`the result is larger than the limit of ${limit} bytes: select fewer rows with LIMIT or GROUP BY`);
    }
  }

  class Database {
    #name;
    constructor(name) {
      this.#name = name;
      host("open", name);
    }
    execute(statement, values = []) {
      if (typeof statement !== "string" || !Array.isArray(values)) throw new TypeError("expected a statement and an array of parameters");
      const word = FIRST_WORD.exec(statement)[1].toUpperCase();
      if (["BEGIN", "COMMIT", "END", "ROLLBACK", "SAVEPOINT", "RELEASE"].includes(word)) {
        throw new TypeError(`${word} would also affect other calls: use transaction()`);
      }
      const parameters = values.map(toParameter);
      if (["SELECT", "WITH", "VALUES"].includes(word)) checkSize(this.#name, statement, parameters);
      const result = host("execute", this.#name, statement, ...parameters);
      const [columns] = result;
      const rows = [];
      for (let start = 1; start < result.length; start += columns.length) {
        rows.push(Object.fromEntries(columns.map((column, at) => [column, result[start + at]])));
      }
      return rows;
    }
    transaction(work) {
      const refusal = "the function of a transaction cannot be async";
      if (work?.[Symbol.toStringTag] === "AsyncFunction") throw new TypeError(refusal);
      host("begin", this.#name);
      try {
        const result = work();
        if (result instanceof Promise) throw new TypeError(refusal);
        host("commit", this.#name);
        return result;
      } catch (error) {
        host("rollBack", this.#name);
        throw error;
      }
    }
  }

  return { Database };
};
