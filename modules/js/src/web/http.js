// Headers, Request and Response, with whole bodies.
({ isBytes, toBytes, encode, decode, toJson, library }) => {
  const TOKEN = /^[\w!#$%&'*+.^`|~-]+$/;

  function headerName(name) {
    if (!TOKEN.test(name)) throw new TypeError(`invalid header name "${name}"`);
    return String(name).toLowerCase();
  }

  function headerValue(value) {
    const text = String(value).trim();
    if (/[\0\r\n]/.test(text)) throw new TypeError("invalid header value: it contains a line break or NUL");
    return text;
  }

  class Headers {
    #values = new Map();
    constructor(init = []) {
      for (const [name, value] of Symbol.iterator in init ? init : Object.entries(init)) this.append(name, value);
    }
    append(name, value) {
      this.#values.set(headerName(name), [...(this.#values.get(headerName(name)) ?? []), headerValue(value)]);
    }
    set(name, value) {
      this.#values.set(headerName(name), [headerValue(value)]);
    }
    get(name) {
      return this.#values.get(headerName(name))?.join(", ") ?? null;
    }
    getSetCookie() {
      return [...(this.#values.get("set-cookie") ?? [])];
    }
    has(name) {
      return this.#values.has(headerName(name));
    }
    delete(name) {
      this.#values.delete(headerName(name));
    }
    forEach(visit) {
      for (const [name, value] of this) visit(value, name, this);
    }
    entries() {
      const pairs = (name) => (name === "set-cookie" ? this.getSetCookie() : [this.get(name)]).map((value) => [name, value]);
      return [...this.#values.keys()].sort().flatMap(pairs).values();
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
  }

  class Body {
    #content = null;
    constructor(content, headers) {
      this.headers = new Headers(headers);
      if (content === null || content === undefined) return;
      if (isBytes(content)) {
        this.#content = toBytes(content);
        return;
      }
      // The tag is checked, because instanceof would compile the library for each body.
      if (["Blob", "File", "FormData"].includes(content[Symbol.toStringTag])) {
        const [bytes, type] = library("form").toBody(content);
        this.#content = bytes;
        if (type && !this.headers.has("content-type")) this.headers.set("content-type", type);
        return;
      }
      const isForm = typeof content === "object" && content instanceof URLSearchParams;
      this.#content = String(content);
      if (typeof content === "object" && this.#content === "[object Object]") {
        throw new TypeError("a body must be a string or bytes: use JSON.stringify() or Response.json()");
      }
      const type = isForm ? "application/x-www-form-urlencoded" : "text/plain";
      if (!this.headers.has("content-type")) this.headers.set("content-type", `${type};charset=UTF-8`);
    }
    /** Not a stream, but enough to pass the body on to another request or response. */
    get body() {
      return this.#content;
    }
    async bytes() {
      return isBytes(this.#content) ? this.#content.slice() : encode(this.#content ?? "");
    }
    async arrayBuffer() {
      return (await this.bytes()).buffer;
    }
    async text() {
      return isBytes(this.#content) ? decode(this.#content) : (this.#content ?? "");
    }
    async json() {
      return JSON.parse(await this.text());
    }
    async blob() {
      return new Blob([this.#content ?? ""], { type: this.headers.get("content-type") ?? "" });
    }
    async formData() {
      const bytes = isBytes(this.#content) ? this.#content : encode(this.#content ?? "");
      return library("form").parseForm(bytes, this.headers.get("content-type") ?? "");
    }
  }

  class Request extends Body {
    constructor(input, init = {}) {
      const model = input instanceof Request ? input : { url: new URL(input).href };
      super(init.body ?? model.body, init.headers ?? model.headers);
      this.url = model.url;
      this.method = String(init.method ?? model.method ?? "GET").toUpperCase();
      this.redirect = init.redirect ?? model.redirect ?? "follow";
      this.signal = init.signal ?? model.signal;
      if (!TOKEN.test(this.method)) throw new TypeError(`invalid method "${this.method}"`);
      if (this.body !== null && isBodiless(this.method)) throw new TypeError(`a ${this.method} request cannot have a body`);
    }
    clone() {
      return new Request(this);
    }
  }

  class Response extends Body {
    url = "";
    redirected = false;
    static json(value, init = {}) {
      const headers = new Headers(init.headers);
      if (!headers.has("content-type")) headers.set("content-type", "application/json");
      return new Response(toJson(value), { ...init, headers });
    }
    static redirect(location, status = 302) {
      return new Response(null, { status, headers: { location } });
    }
    constructor(content, { status = 200, statusText = "", headers } = {}) {
      super(content, headers);
      if (!(Number.isInteger(status) && status >= 200 && status <= 599)) throw new RangeError(`invalid status ${status}`);
      Object.assign(this, { status, statusText });
    }
    get ok() {
      return this.status < 300;
    }
    clone() {
      return Object.assign(new Response(this.body, this), { url: this.url, redirected: this.redirected });
    }
  }

  const isBodiless = (method) => method === "GET" || method === "HEAD";
  const pairs = (flat) => flat.flatMap((name, at) => (at % 2 ? [] : [[name, flat[at + 1]]]));

  return {
    Headers,
    Request,
    Response,
    toRequest: (method, url, headers, body) =>
      new Request(url, { method, headers: pairs(headers), body: isBodiless(method) ? null : body }),
    fromResponse(response) {
      if (!(response instanceof Response)) throw new TypeError('the handler "http" must return a Response');
      return [response.status, [...response.headers].flat(), response.body ?? ""];
    },
  };
};
