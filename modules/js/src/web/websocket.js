// WebSocket as a client, and WebSocketPair, with which a handler accepts one. The host does the framing.
({ host, io, isBytes, toBytes, encode, decode, limits, library, work, startTimer }) => {
  const STATES = { CONNECTING: 0, OPEN: 1, CLOSING: 2, CLOSED: 3 };
  const { CONNECTING, OPEN, CLOSING, CLOSED } = STATES;
  const GOING_AWAY = 1001;
  const ABNORMAL = 1006;
  /** How long the peer has for the handshake, and for its reply to a closure. */
  const HANDSHAKE_MILLISECONDS = 30_000;
  const CLOSING_MILLISECONDS = 2000;
  const MAX_HEAD_BYTES = 16 << 10;
  /** In place of a URL, it makes one side of a pair. */
  const ACCEPTED = Symbol();

  const { Event, EventTarget, MessageEvent, CloseEvent, ErrorEvent } = library("events");

  const acceptKey = (key) => host("crypto", "digest", "SHA-1", `${key}258EAFA5-E914-47DA-95CA-C5AB0DC85B11`).toBase64();

  /** The script's side of each pair, by the side that goes into the response. */
  const pairs = new WeakMap();
  let upgrade;

  /** Opens a connection and asks for a WebSocket. Resolves to the socket, the response's headers, and the bytes after them. */
  async function shakeHands(url, protocols, headers, signal) {
    const tls = url.protocol === "wss:";
    const socket = await library("sockets").connect({ hostname: url.hostname, port: url.port || (tls ? 443 : 80), tls, signal });
    signal.addEventListener("abort", () => socket.close());
    const key = host("crypto", "random", 16).toBase64();
    const own = { host: url.host, connection: "upgrade", upgrade: "websocket", "sec-websocket-key": key, "sec-websocket-version": 13 };
    for (const name in own) headers.set(name, own[name]);
    if (protocols.length) headers.set("sec-websocket-protocol", protocols.join(", "));
    const lines = Array.from(headers, (pair) => pair.join(": "));
    await socket.write([`GET ${url.pathname}${url.search} HTTP/1.1`, ...lines, "", ""].join("\r\n"));
    const received = [];
    const findEnd = () => received.findIndex((byte, at) => byte === 10 && received[at - 2] === 10) + 1;
    while (!findEnd()) {
      const bytes = received.length < MAX_HEAD_BYTES && (await socket.read());
      if (!bytes) throw new Error(`${url.host} has not responded to the handshake`);
      for (const byte of bytes) received.push(byte);
    }
    const [status, ...fields] = decode(Uint8Array.from(received.splice(0, findEnd()))).trim().split("\r\n");
    const response = new Headers(fields.map((field) => /^([^:]*):?(.*)$/.exec(field).slice(1)));
    if (!/^HTTP\/1\.1 101\b/.test(status)) throw new Error(`${url.host} has refused the WebSocket: ${status}`);
    const protocol = response.get("sec-websocket-protocol");
    if (response.get("sec-websocket-accept") !== acceptKey(key) || (protocol !== null && !protocols.includes(protocol))) {
      throw new Error(`${url.host} has responded with an invalid handshake`);
    }
    return [socket, protocol ?? "", Uint8Array.from(received)];
  }

  class WebSocket extends EventTarget {
    url = "";
    protocol = "";
    extensions = "";
    binaryType = "blob";
    onopen = null;
    onmessage = null;
    onclose = null;
    onerror = null;
    #state = CONNECTING;
    #channel;
    /** A client's, which would close the channel if nothing referred to it. */
    #socket;
    #ended = new AbortController();
    #timer;
    #buffered = 0;
    #opened = Promise.withResolvers();
    /** The end of the last write. */
    #written = this.#opened.promise;
    #goAway = () => this.#close(GOING_AWAY, "");
    static {
      Object.assign(this, STATES);
      Object.assign(this.prototype, STATES);
      /** Checks a request. Returns the key for its response, and the function to call after that. */
      upgrade = (request, client, channel) => {
        const server = pairs.get(client);
        if (!pairs.delete(client)) throw new TypeError("a response's webSocket must be the first of a new WebSocketPair");
        const key = request.headers.get("sec-websocket-key");
        if (!key || request.headers.get("upgrade")?.toLowerCase() !== "websocket") {
          server.#end(ABNORMAL);
          throw new TypeError("the request has not asked for a WebSocket");
        }
        return { key: acceptKey(key), start: () => server.#run(channel) };
      };
    }
    /** As in Node.js, the second argument may also be an object with `protocols` and `headers`. */
    constructor(url, options = []) {
      super();
      if (url === ACCEPTED) {
        this.#state = OPEN;
        this.binaryType = "arraybuffer";
        return;
      }
      const address = URL.parse(`${url}`.replace(/^http/i, "ws"));
      if (!["ws:", "wss:"].includes(address?.protocol)) throw new DOMException(`invalid URL "${url}": expected ws or wss`, "SyntaxError");
      this.url = address.href;
      const { protocols = [], headers } = typeof options === "string" || Array.isArray(options) ? { protocols: options } : options;
      this.#connect(address, [protocols].flat(), new Headers(headers));
    }
    async #connect(url, protocols, headers) {
      this.#timer = startTimer(() => this.#fail(new Error(`${url.host} has timed out`)), HANDSHAKE_MILLISECONDS, []);
      try {
        let input;
        [this.#socket, this.protocol, input] = await shakeHands(url, protocols, headers, this.#ended.signal);
        await io(library("sockets").channelOf(this.#socket), "frame", input);
      } catch (error) {
        return this.#fail(error);
      }
      if (this.#state !== CONNECTING) return;
      clearTimeout(this.#timer);
      this.#state = OPEN;
      this.#run(library("sockets").channelOf(this.#socket));
    }
    async #run(channel) {
      this.#channel = channel;
      if (this.#state === CLOSED) return host("close", channel);
      work.begin();
      this.#opened.resolve();
      this.dispatchEvent(new Event("open"));
      work.addEndless(this.#goAway);
      try {
        for (;;) {
          const [data, reason] = await io(channel, "read");
          if (typeof data === "number") return this.#end(data, reason);
          if (data === undefined) continue;
          const binary = () => (this.binaryType === "blob" ? new Blob([data]) : data.buffer);
          this.dispatchEvent(new MessageEvent("message", { data: typeof data === "string" ? data : binary() }));
        }
      } catch (error) {
        this.#fail(error);
      } finally {
        work.deleteEndless(this.#goAway);
        work.end();
      }
    }
    #fail(error) {
      if (this.#state === CLOSED) return;
      this.#state = CLOSING;
      this.dispatchEvent(new ErrorEvent("error", { error, message: error.message }));
      this.#end(ABNORMAL);
    }
    #end(code, reason = "") {
      if (this.#state === CLOSED) return;
      this.#state = CLOSED;
      clearTimeout(this.#timer);
      this.#ended.abort();
      if (this.#channel !== undefined) host("close", this.#channel);
      this.dispatchEvent(new CloseEvent("close", { code, reason, wasClean: code !== ABNORMAL }));
    }
    #write(write) {
      this.#written = this.#written.then(() => this.#state === CLOSED || write()).catch((error) => this.#fail(error));
    }
    #close(code, reason) {
      if (this.#state === CONNECTING) queueMicrotask(() => this.#fail(new Error("the WebSocket was closed before it was open")));
      if (this.#state === OPEN) {
        this.#write(async () => {
          await io(this.#channel, "end", code, reason);
          if (this.#state !== CLOSED) this.#timer = startTimer(() => this.#end(ABNORMAL), CLOSING_MILLISECONDS, []);
        });
      }
      this.#state = Math.max(this.#state, CLOSING);
    }
    get readyState() {
      return this.#state;
    }
    get bufferedAmount() {
      return this.#buffered;
    }
    /** Programs for Cloudflare Workers call it. A pair needs nothing before its response. */
    accept() {}
    send(data) {
      if (this.#state === CONNECTING) throw new DOMException("the WebSocket is not open yet", "InvalidStateError");
      if (this.#state !== OPEN) return;
      const isBlob = ["Blob", "File"].includes(data?.[Symbol.toStringTag]);
      const message = isBlob ? library("form").toBody(data)[0] : isBytes(data) ? toBytes(data).slice() : `${data}`.toWellFormed();
      if (message.length > limits.body) throw new RangeError(`a message is larger than the limit of ${limits.body} bytes`);
      // A peer that reads too slowly loses its connection, instead of the script its memory.
      if (this.#buffered > 2 * limits.body) return this.#fail(new Error("the peer reads too slowly"));
      this.#buffered += message.length;
      this.#write(() => io(this.#channel, "write", message).then(() => (this.#buffered -= message.length)));
    }
    close(code, reason = "") {
      if (code !== undefined && !(code >= 1000 && code <= 4999)) throw new DOMException(`invalid code ${code}`, "InvalidAccessError");
      if (encode(reason).length > 123) throw new DOMException("a reason has at most 123 bytes", "SyntaxError");
      this.#close(code ?? (reason ? 1000 : undefined), `${reason}`);
    }
  }

  class WebSocketPair {
    0 = {};
    1 = new WebSocket(ACCEPTED);
    constructor() {
      pairs.set(this[0], this[1]);
    }
  }

  return { WebSocket, WebSocketPair, upgrade };
};
