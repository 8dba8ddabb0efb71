// The databases of the node's SQLite. All calls of a script share one connection to each, so a transaction cannot wait.
({ host, isBytes, toBytes, limits }) => {
  const FIRST_WORD = /^(?:[\s;]|--.*|\/\*[^]*?\*\/)*(\w*)/;

  function toParameter(value) {
    if (isBytes(value)) return toBytes(value);
    if (typeof value === "string") return value.toWellFormed();
    if (typeof value === "boolean") return Number(value);
    if (typeof value === "bigint" && BigInt.asIntN(64, value) !== value) throw new RangeError("an integer has at most 64 bits");
    if (value === null || ["number", "bigint"].includes(typeof value)) return value;
    throw new TypeError("a parameter must be a string, a number, a boolean, bytes or null");
  }

  const tooLarge = (limit) => new RangeError(`the result is larger than the limit of ${limit} bytes: use iterate(), LIMIT or GROUP BY`);

  /** Runs a statement, and returns the number of its result and the names of its columns. */
  function query(name, statement, values, limit) {
    if (typeof statement !== "string" || !Array.isArray(values)) throw new TypeError("expected a statement and an array of parameters");
    const word = FIRST_WORD.exec(statement)[1].toUpperCase();
    if (["BEGIN", "COMMIT", "END", "ROLLBACK", "SAVEPOINT", "RELEASE"].includes(word)) {
      throw new TypeError(`${word} would also affect other calls: use transaction()`);
    }
    try {
      return host("query", name, statement, limit, ...values.map(toParameter));
    } catch (error) {
      throw error.message?.endsWith(`the result is larger than ${limit} bytes`) ? tooLarge(limit) : error;
    }
  }

  /** The rows of a result, which may have so many bytes. */
  function* readRows([result, columns], limit) {
    try {
      for (let total = 0, hasMore = true; hasMore; ) {
        const batch = host("readRows", result);
        total += batch[0];
        hasMore = batch[1];
        if (total > limit) throw tooLarge(limit);
        for (let start = 2; start < batch.length; start += columns.length) {
          yield Object.fromEntries(columns.map((column, at) => [column, batch[start + at]]));
        }
      }
    } finally {
      host("closeRows", result);
    }
  }

  class Database {
    #name;
    constructor(name) {
      this.#name = name;
      host("open", name);
    }
    execute(statement, values = []) {
      const limit = 2 * limits.body;
      const result = query(this.#name, statement, values, limit);
      // A write has happened by now, and its rows cannot be selected again.
      return [...readRows(result, /\bRETURNING\b/i.test(statement) ? Infinity : limit)];
    }
    iterate(statement, values = []) {
      return readRows(query(this.#name, statement, values, Number.MAX_SAFE_INTEGER), Infinity);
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
