// URL and URLSearchParams, for URLs that have a host.
({ host, encode }) => {
  const PORTS = { "http:": "80", "https:": "443", "ws:": "80", "wss:": "443" };
  const PARTS = /^([a-z][a-z\d+.-]*:)?(?:\/\/([^/?#]*))?([^?#]*)(\?[^#]*)?(#.*)?$/is;
  const AUTHORITY = /^(?:([^:]*)(?::(.*))?@)?(\[[\da-f:.]+\]|[^\0- #%/:<>?@[\\\]^|]+)(?::(\d*))?$/i;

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

  function removeDots(path) {
    const kept = [];
    const segments = path.replace(/^\//, "").split("/");
    segments.forEach((segment, at) => {
      const dots = /^(\.|%2e){1,2}$/i.test(segment) ? segment.replace(/%2e/gi, ".").length : 0;
      if (dots === 2) kept.pop();
      if (!dots) kept.push(segment);
      else if (at === segments.length - 1) kept.push("");
    });
    return `/${kept.join("/")}`;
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
    get size() {
      return this.#pairs.length;
    }
    append(name, value) {
      this.#update([...this.#pairs, [String(name), String(value)]]);
    }
    delete(name) {
      this.#update(this.#pairs.filter(([other]) => other !== String(name)));
    }
    get(name) {
      return this.getAll(name)[0] ?? null;
    }
    getAll(name) {
      return this.#pairs.filter(([other]) => other === String(name)).map(([, value]) => value);
    }
    has(name) {
      return this.get(name) !== null;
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
    toString() {
      return this.#pairs.map((pair) => pair.map((text) => escape(text, /[^\w*. -]+/g).replaceAll(" ", "+")).join("=")).join("&");
    }
  }

  class URL {
    #pathname;
    #search;
    #hash;
    #params = new URLSearchParams();
    static canParse(text, base) {
      try {
        return !!new URL(text, base);
      } catch {
        return false;
      }
    }
    constructor(text, base) {
      this.#parse(String(text), base === undefined ? base : new URL(base));
    }
    #parse(text, base) {
      let [, protocol, authority, path, search, hash] = PARTS.exec(text.trim().replace(/[\t\r\n]/g, ""));
      if (base && !protocol && authority === undefined) {
        authority = base.#login + base.host;
        if (!path) search ??= base.search;
        if (!path.startsWith("/")) path = path ? base.pathname.replace(/[^/]*$/, "") + path : base.pathname;
      }
      protocol = (protocol ?? base?.protocol)?.toLowerCase();
      const [isValid, username = "", password = "", hostname, digits] = AUTHORITY.exec(authority ?? "") ?? [];
      if (!protocol || !isValid || digits > 65535) throw new TypeError(`invalid URL "${text}"`);
      const port = digits && String(Number(digits)) !== PORTS[protocol] ? String(Number(digits)) : "";
      Object.assign(this, { protocol, username, password, hostname: hostname.toLowerCase(), port });
      Object.assign(this, { pathname: path, search: search ?? "", hash: hash ?? "" });
    }
    get #login() {
      return this.username || this.password ? `${this.username}${this.password && ":"}${this.password}@` : "";
    }
    get host() {
      return this.port ? `${this.hostname}:${this.port}` : this.hostname;
    }
    set host(text) {
      const { hostname, port } = new URL(`${this.protocol}//${text}`);
      Object.assign(this, { hostname, port: /:\d+$/.test(text) ? port : this.port });
    }
    get origin() {
      return `${this.protocol}//${this.host}`;
    }
    get pathname() {
      return this.#pathname;
    }
    set pathname(text) {
      this.#pathname = removeDots(escape(String(text).replaceAll("\\", "/"), /[^!-~]+|["#<>?`{}]/g));
    }
    get search() {
      return this.#search && `?${this.#search}`;
    }
    set search(text) {
      this.#search = escape(text, /[^!-~]+|["#<>']/g).replace(/^\?/, "");
      replacePairs(this.#params, this.search, (query) => (this.#search = query));
    }
    get searchParams() {
      return this.#params;
    }
    get hash() {
      return this.#hash && `#${this.#hash}`;
    }
    set hash(text) {
      this.#hash = escape(text, /[^!-~]+|["<>`]/g).replace(/^#/, "");
    }
    get href() {
      return `${this.protocol}//${this.#login}${this.host}${this.pathname}${this.search}${this.hash}`;
    }
    set href(text) {
      this.#parse(String(text));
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
