// Headers. Each request creates several, so they are flat lists.
() => {
  const TOKEN = /^[\w!#$%&'*+.^`|~-]+$/;
  const PADDING = /^[\t\n\r ]+|[\t\n\r ]+$/g;
  /** A value that must be trimmed or refused. */
  const IRREGULAR = /^[\t ]|[\0\r\n]|[\t ]$/;
  const MAX_KNOWN_NAMES = 128;

  /** Valid names in lower case, by their spelling. */
  const knownNames = new Map();

  function toName(name) {
    let lower = knownNames.get(name);
    if (lower !== undefined) return lower;
    const text = `${name}`;
    if (!TOKEN.test(text)) throw new TypeError(`invalid header name "${text}"`);
    lower = text.toLowerCase();
    if (knownNames.size < MAX_KNOWN_NAMES && text.length < 64) knownNames.set(text, lower);
    return lower;
  }

  function toValue(value) {
    const text = `${value}`;
    if (!IRREGULAR.test(text)) return text;
    const trimmed = text.replace(PADDING, "");
    if (IRREGULAR.test(trimmed)) throw new TypeError("invalid header value: it contains a line break or NUL");
    return trimmed;
  }

  let fieldsOf;
  let fromFields;

  class Headers {
    /** Names in lower case and their values, alternating. */
    #fields = [];
    static {
      fieldsOf = (headers) => headers.#fields;
      fromFields = (fields) => {
        const headers = new Headers();
        headers.#fields = fields;
        return headers;
      };
    }
    constructor(init) {
      if (init === undefined) return;
      if (#fields in init && init[Symbol.iterator] === Headers.prototype.entries) {
        this.#fields = init.#fields.slice();
      } else if (init[Symbol.iterator] === undefined) {
        for (const name of Object.keys(init)) this.#fields.push(toName(name), toValue(init[name]));
      } else {
        for (const [...pair] of init) {
          if (pair.length !== 2) throw new TypeError("a header must be a pair of a name and a value");
          this.append(pair[0], pair[1]);
        }
      }
    }
    #values(name) {
      const values = [];
      for (let at = 0; at < this.#fields.length; at += 2) if (this.#fields[at] === name) values.push(this.#fields[at + 1]);
      return values;
    }
    #remove(name) {
      for (let at = this.#fields.length - 2; at >= 0; at -= 2) if (this.#fields[at] === name) this.#fields.splice(at, 2);
    }
    append(name, value) {
      this.#fields.push(toName(name), toValue(value));
    }
    set(name, value) {
      const lower = toName(name);
      const text = toValue(value);
      this.#remove(lower);
      this.#fields.push(lower, text);
    }
    get(name) {
      const values = this.#values(toName(name));
      return values.length ? values.join(", ") : null;
    }
    getSetCookie() {
      return this.#values("set-cookie");
    }
    has(name) {
      return this.#values(toName(name)).length > 0;
    }
    delete(name) {
      this.#remove(toName(name));
    }
    forEach(visit, receiver) {
      for (const [name, value] of this) visit.call(receiver, value, name, this);
    }
    entries() {
      const names = [...new Set(this.#fields.filter((_, at) => at % 2 === 0))].sort();
      const pairs = (name) => (name === "set-cookie" ? this.getSetCookie() : [this.get(name)]).map((value) => [name, value]);
      return names.flatMap(pairs).values();
    }
    keys() {
      return this.entries().map(([name]) => name);
    }
    values() {
      return this.entries().map(([, value]) => value);
    }
    get [Symbol.toStringTag]() {
      return "Headers";
    }
  }
  Headers.prototype[Symbol.iterator] = Headers.prototype.entries;

  return { Headers, TOKEN, fieldsOf, fromFields };
};
