// URL and URLSearchParams.
({ host, encode }) => {
  /** In the order in which the host returns them. */
  const PARTS = ["href", "protocol", "username", "password", "host", "hostname", "port", "pathname", "search", "hash", "origin"];

  const hex = (byte) => `%${byte.toString(16).toUpperCase().padStart(2, "0")}`;
  const escape = (text, pattern) => String(text).replace(pattern, (run) => Array.from(encode(run), hex).join(""));
  const unescape = (text) =>
    text.replaceAll("+", " ").replace(/(%[\da-f]{2})+/gi, (run) => {
      return host("decode", Uint8Array.from(run.slice(1).split("%"), (digits) => parseInt(digits, 16)));
    });

  function parseQuery(text) {
    const fields = text.replace(/^\?/, "").split("&").filter(Boolean);
    return fields.map((field) => /^([^=]*)=?(.*)$/s.exec(field).slice(1).map(unescape));
  }

  let replacePairs;

  class URLSearchParams {
    #pairs;
    #changed;
    static {
      replacePairs = (params, text, changed) => {
        params.#pairs = parseQuery(text);
        params.#changed = changed;
      };
    }
    constructor(init = "") {
      const pairs = typeof init !== "object" ? parseQuery(String(init)) : Symbol.iterator in init ? init : Object.entries(init);
      this.#pairs = Array.from(pairs, ([name, value]) => [String(name), String(value)]);
    }
    #update(pairs) {
      this.#pairs = pairs;
      this.#changed?.(this.toString());
    }
    #matcher(name, value) {
      return (pair) => pair[0] === String(name) && (value === undefined || pair[1] === String(value));
    }
    get size() {
      return this.#pairs.length;
    }
    append(name, value) {
      this.#pairs.push([String(name), String(value)]);
      this.#update(this.#pairs);
    }
    delete(name, value) {
      const matches = this.#matcher(name, value);
      this.#update(this.#pairs.filter((pair) => !matches(pair)));
    }
    get(name) {
      return this.getAll(name)[0] ?? null;
    }
    getAll(name) {
      return this.#pairs.filter(([other]) => other === String(name)).map(([, value]) => value);
    }
    has(name, value) {
      return this.#pairs.some(this.#matcher(name, value));
    }
    set(name, value) {
      const first = this.#pairs.findIndex(([other]) => other === String(name));
      const others = this.#pairs.filter(([other]) => other !== String(name));
      this.#update(others.toSpliced(first < 0 ? others.length : first, 0, [String(name), String(value)]));
    }
    sort() {
      this.#update(this.#pairs.toSorted(([one], [other]) => (one > other) - (one < other)));
    }
    forEach(visit) {
      for (const [name, value] of this) visit(value, name, this);
    }
    entries() {
      return this.#pairs.values().map((pair) => [...pair]);
    }
    keys() {
      return this.entries().map(([name]) => name);
    }
    values() {
      return this.entries().map(([, value]) => value);
    }
    [Symbol.iterator]() {
      return this.entries();
    }
    get [Symbol.toStringTag]() {
      return "URLSearchParams";
    }
    toString() {
      return this.#pairs.map((pair) => pair.map((text) => escape(text, /[^\w*. -]+/g).replaceAll(" ", "+")).join("=")).join("&");
    }
  }

  const parse = (text, base) => host("url", `${text}`, base === undefined ? base : `${base}`);

  class URL {
    #parts;
    #params;
    static {
      PARTS.forEach((part, index) => {
        function get() {
          return this.#parts[index];
        }
        function set(value) {
          this.#set(part, `${value}`);
          if (this.#params) this.#link();
        }
        Object.defineProperty(this.prototype, part, { get, set: part === "origin" ? undefined : set, enumerable: true, configurable: true });
      });
    }
    static canParse(text, base) {
      return !!parse(text, base);
    }
    static parse(text, base) {
      return URL.canParse(text, base) ? new URL(text, base) : null;
    }
    constructor(text, base) {
      this.#parts = parse(text, base);
      if (!this.#parts) throw new TypeError(`invalid URL "${text}"`);
    }
    #set(part, value) {
      this.#parts = part === "href" ? new URL(value).#parts : host("url", this.href, undefined, part, value);
    }
    #link() {
      replacePairs(this.#params, this.search, (query) => this.#set("search", query));
    }
    get searchParams() {
      if (!this.#params) {
        this.#params = new URLSearchParams();
        this.#link();
      }
      return this.#params;
    }
    get [Symbol.toStringTag]() {
      return "URL";
    }
    toString() {
      return this.href;
    }
    toJSON() {
      return this.href;
    }
  }

  return { URL, URLSearchParams };
};
