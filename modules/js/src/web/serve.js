// Calls the script's handler for a request, and sends its response: whole, piece by piece, or as a WebSocket.
({ host, io, write, library, isProject, work, describe }) => {
  const { fieldsOf } = library("headers");
  const { Reader, TooLargeError, prepare } = library("body");
  const { Response, toRequest, peek, headersOf } = library("http");

  /** The errors of a channel whose client has left or stalled, which is no fault of the script. */
  const CLIENT_FAULTS = /^the (client has closed|connection is closed|peer has timed out)/;

  const findFile = isProject ? library("static").find : undefined;

  const context = {
    waitUntil(promise) {
      work.begin();
      Promise.resolve(promise).finally(work.end);
    },
    passThroughOnException() {},
  };

  /** One request, which becomes a channel of the host at its first operation. */
  class Exchange {
    #controller;
    #isOver = false;
    constructor(channel) {
      this.channel = channel;
    }
    /** A signal that is aborted when the client leaves before the response's end. */
    get signal() {
      if (this.#controller) return this.#controller.signal;
      this.#controller = new AbortController();
      if (!this.#isOver) io(this.channel, "watch").catch(() => this.#isOver || this.#controller.abort());
      return this.#controller.signal;
    }
    end() {
      this.#isOver = true;
    }
    readBody() {
      const reader = new Reader(async () => (await io(this.channel, "read"))[0], () => {});
      reader.isOfClient = true;
      return reader;
    }
    /** Sends a body. A failure cuts the response off, so that no client takes a part for the whole. */
    async send(reader, isEndless) {
      const abort = () => this.#controller.abort();
      this.signal.addEventListener("abort", () => reader.cancel());
      work.begin();
      if (isEndless) work.addEndless(abort);
      try {
        // This sends the head, for which a client of events waits.
        await io(this.channel, "write", new Uint8Array());
        for (let bytes; (bytes = await reader.read(false)); ) await write(this.channel, bytes);
        this.signal.throwIfAborted();
        this.end();
        await io(this.channel, "end");
      } catch (error) {
        if (!this.signal.aborted && !CLIENT_FAULTS.test(error?.message)) host("log", "error", `failed to stream a response: ${describe(error)}`);
        host("close", this.channel);
        reader.cancel(error);
      } finally {
        work.deleteEndless(abort);
        work.end();
      }
    }
  }

  function respond(number, exchange, request, response) {
    if (!(response instanceof Response)) throw new TypeError("the handler for requests must return a Response");
    const headers = headersOf(response);
    if (response.webSocket) {
      const accept = library("websocket").upgrade(request, response.webSocket, exchange.channel);
      exchange.end();
      host("succeed", number, 101, [...fieldsOf(headers), "sec-websocket-accept", accept.key]);
      return accept.start();
    }
    let content = prepare(peek(response), headers);
    if (content instanceof Reader && request.method === "HEAD") {
      content.cancel();
      content = "";
    }
    if (content instanceof Reader) {
      host("succeed", number, response.status, fieldsOf(headers));
      exchange.send(content, headers.get("content-type")?.startsWith("text/event-stream"));
    } else {
      exchange.end();
      host("succeed", number, response.status, fieldsOf(headers), content);
    }
  }

  /** `body` is undefined if it must be read from the channel. */
  async function serve(handler, number, method, url, headers, body, channel) {
    const exchange = new Exchange(channel);
    const request = toRequest(method, url, headers, body === undefined ? exchange.readBody() : body, () => exchange.signal);
    work.begin();
    try {
      const response = findFile?.(request) ?? handler(request, context);
      respond(number, exchange, request, response instanceof Response ? response : await response);
    } catch (error) {
      exchange.end();
      if (!(error instanceof TooLargeError)) throw error;
      host("succeed", number, 413, ["content-type", "text/plain"], "Content Too Large\n");
    } finally {
      work.end();
    }
  }

  return { serve };
};
