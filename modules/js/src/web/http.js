// Request and Response.
({ isBytes, encode, decode, toJson, library }) => {
  const { Headers, TOKEN, fieldsOf, fromFields } = library("headers");
  const { Reader, isStream, isDisturbed, toStream, unwrap, split, extract, collect } = library("body");

  /** In place of a constructor's first argument, it lets the engine fill in the object itself. */
  const EMPTY = Symbol();
  const METHODS = ["DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT"];
  const isBodiless = (method) => method === "GET" || method === "HEAD";
  const hasNoBody = (status) => status === 101 || status === 204 || status === 205 || status === 304;

  let fill;
  let take;
  let peek;
  let copy;
  let headersOf;
  let signalOf;
  let toRequest;
  let toResponse;

  class Body {
    /** Headers, or for a served request their names and values with a line break after each. */
    #headers;
    #content = null;
    #isUsed = false;
    static {
      fill = (body, headers, content) => {
        body.#headers = headers;
        body.#content = content;
        return body;
      };
      /** Uses the content up, and returns it as anything but a stream. */
      take = (body) => {
        body.#check();
        if (isStream(body.#content)) return unwrap(body.#content);
        body.#isUsed = body.#content !== null;
        return body.#content;
      };
      /** The same, but a response with a whole body can be sent again. */
      peek = (body) => (typeof body.#content === "string" && !body.#isUsed ? body.#content : take(body));
      copy = (body) => {
        body.#check();
        let other;
        [body.#content, other] = split(body.#content);
        return other;
      };
      headersOf = (body) => {
        if (typeof body.#headers === "string") body.#headers = fromFields(body.#headers.split("\n").slice(0, -1));
        return body.#headers;
      };
    }
    #check() {
      if (this.bodyUsed || this.#content?.locked) throw new TypeError("the body has already been read: clone() it first");
    }
    async #whole() {
      const content = take(this);
      // A clone may share the bytes.
      return content instanceof Reader ? collect(content) : (content?.slice() ?? "");
    }
    get headers() {
      return headersOf(this);
    }
    get body() {
      if (this.#content === null || isStream(this.#content)) return this.#content;
      this.#content = toStream(this.#content);
      if (this.#isUsed) this.#content.getReader();
      return this.#content;
    }
    get bodyUsed() {
      return this.#isUsed || (isStream(this.#content) && isDisturbed(this.#content));
    }
    async bytes() {
      const content = await this.#whole();
      return isBytes(content) ? content : encode(content);
    }
    async arrayBuffer() {
      return (await this.bytes()).buffer;
    }
    async text() {
      const content = await this.#whole();
      return isBytes(content) ? decode(content) : content.toWellFormed();
    }
    async json() {
      return JSON.parse(await this.text());
    }
    async blob() {
      return new Blob([await this.#whole()], { type: this.headers.get("content-type") ?? "" });
    }
    async formData() {
      return library("form").parseForm(await this.bytes(), this.headers.get("content-type") ?? "");
    }
  }

  /** Gives a body what a script has passed to its constructor. */
  function fillFrom(body, headers, value) {
    if (value === null || value === undefined) return fill(body, headers, null);
    const [content, type] = extract(value);
    if (type && !headers.has("content-type")) fieldsOf(headers).push("content-type", type);
    return fill(body, headers, content);
  }

  function toMethod(value) {
    const method = `${value}`;
    if (!TOKEN.test(method)) throw new TypeError(`invalid method "${method}"`);
    return METHODS.find((known) => known === method.toUpperCase()) ?? method;
  }

  class Request extends Body {
    #url;
    #method;
    #redirect = "follow";
    #signal;
    /** For a served request: creates the signal that tells when its client has left. */
    #watch;
    static {
      signalOf = (request) => request.#signal;
      toRequest = (method, url, headers, content, watch) => {
        const request = new Request(EMPTY);
        request.#url = url;
        request.#method = method;
        request.#watch = watch;
        return fill(request, headers, isBodiless(method) ? null : content);
      };
    }
    constructor(input, init) {
      super();
      if (input === EMPTY) return;
      const model = input instanceof Request ? input : undefined;
      const { method, redirect, signal, headers, body } = init ?? {};
      this.#url = model ? model.#url : new URL(input).href;
      this.#method = toMethod(method ?? model?.#method ?? "GET");
      this.#redirect = `${redirect ?? model?.#redirect ?? "follow"}`;
      if (!["follow", "manual", "error"].includes(this.#redirect)) throw new TypeError(`invalid redirect "${redirect}"`);
      this.#signal = signal === undefined ? model?.#signal : (signal ?? undefined);
      if (signal === undefined) this.#watch = model?.#watch;
      const own = new Headers(headers ?? model?.headers);
      const content = model && (body ?? null) === null ? take(model) : null;
      if (isBodiless(this.#method) && (body ?? content) !== null) throw new TypeError(`a ${this.#method} request cannot have a body`);
      if (content === null) fillFrom(this, own, body);
      else fill(this, own, content);
    }
    get url() {
      return this.#url;
    }
    get method() {
      return this.#method;
    }
    get redirect() {
      return this.#redirect;
    }
    get signal() {
      return (this.#signal ??= this.#watch?.() ?? new AbortController().signal);
    }
    get duplex() {
      return "half";
    }
    clone() {
      const request = toRequest(this.#method, this.#url, new Headers(this.headers), copy(this), this.#watch);
      request.#redirect = this.#redirect;
      request.#signal = this.#signal;
      return request;
    }
    get [Symbol.toStringTag]() {
      return "Request";
    }
  }

  class Response extends Body {
    #status = 200;
    #statusText = "";
    #url = "";
    #redirected = false;
    #webSocket = null;
    static {
      toResponse = (status, headers, content, url = "", redirected = false) => {
        const response = new Response(EMPTY);
        response.#status = status;
        response.#url = url;
        response.#redirected = redirected;
        return fill(response, headers, hasNoBody(status) ? null : content);
      };
    }
    static json(value, init) {
      const response = new Response(null, init);
      if (!response.headers.has("content-type")) response.headers.set("content-type", "application/json");
      return fill(response, response.headers, hasNoBody(response.#status) ? null : toJson(value));
    }
    static redirect(location, status = 302) {
      if (![301, 302, 303, 307, 308].includes(status)) throw new RangeError(`invalid status ${status} for a redirect`);
      return new Response(null, { status, headers: { location } });
    }
    static error() {
      return toResponse(0, new Headers(), null);
    }
    constructor(body, init) {
      super();
      if (body === EMPTY) return;
      const status = Number(init?.status ?? 200);
      this.#webSocket = init?.webSocket ?? null;
      const isValid = this.#webSocket ? status === 101 : Number.isInteger(status) && status >= 200 && status <= 599;
      if (!isValid) throw new RangeError(`invalid status ${status}`);
      this.#status = status;
      this.#statusText = `${init?.statusText ?? ""}`;
      fillFrom(this, new Headers(init?.headers), hasNoBody(status) ? null : body);
    }
    get status() {
      return this.#status;
    }
    get statusText() {
      return this.#statusText;
    }
    get ok() {
      return this.#status >= 200 && this.#status < 300;
    }
    get url() {
      return this.#url;
    }
    get redirected() {
      return this.#redirected;
    }
    get type() {
      if (this.#status === 0) return "error";
      return this.#url ? "basic" : "default";
    }
    get webSocket() {
      return this.#webSocket;
    }
    clone() {
      const response = toResponse(this.#status, new Headers(this.headers), copy(this), this.#url, this.#redirected);
      response.#statusText = this.#statusText;
      return response;
    }
    get [Symbol.toStringTag]() {
      return "Response";
    }
  }

  return { Request, Response, toRequest, toResponse, take, peek, headersOf, signalOf };
};
