// TCP connections, with or without TLS.
({ host, io, write, newNumber, isBytes, toBytes, encode }) => {
  /** The codes that Node.js gives these errors, by which clients decide whether to try again. */
  const CODES = { refused: "ECONNREFUSED", reset: "ECONNRESET", "timed out": "ETIMEDOUT", unresolvable: "ENOTFOUND", closed: "EPIPE" };

  const abandoned = new FinalizationRegistry((channel) => host("close", channel));
  const toPem = (value) => (isBytes(value) ? toBytes(value) : value);

  let channelOf;

  class Socket {
    #channel = newNumber();
    #hostname;
    #address;
    /** The end of the last write. */
    #written = Promise.resolve();
    /** The number of the last read, and whether a job waits for reads. */
    #read = 0;
    #isHeld = true;
    static {
      channelOf = (socket) => socket.#channel;
    }
    static async connect({ hostname, port, tls, signal }) {
      signal?.throwIfAborted();
      const socket = new Socket();
      socket.#hostname = `${hostname}`.replace(/^\[(.*)\]$/, "$1");
      socket.#address = `${hostname}:${port}`;
      abandoned.register(socket, socket.#channel);
      const close = () => socket.close();
      signal?.addEventListener("abort", close);
      try {
        await socket.#io("connect", socket.#hostname, Number(port));
        if (tls) await socket.startTls(tls === true ? {} : tls);
        return socket;
      } catch (error) {
        throw signal?.aborted ? signal.reason : error;
      } finally {
        signal?.removeEventListener("abort", close);
      }
    }
    /** Gives the error of an operation the peer's address and a code. */
    #explain(operation) {
      return operation.catch(({ message }) => {
        const code = CODES[Object.keys(CODES).find((part) => message.includes(part))];
        throw Object.assign(new Error(`the connection to ${this.#address} failed: ${message}`), { code });
      });
    }
    #io(...values) {
      return this.#explain(io(this.#channel, ...values));
    }
    #inOrder(operation) {
      const done = this.#written.then(operation);
      this.#written = done.catch(() => {});
      return done;
    }
    async read() {
      const reading = io(this.#channel, "read");
      this.#read = reading.number;
      if (!this.#isHeld) this.unref();
      return (await this.#explain(reading))[0] ?? null;
    }
    #hold(isHeld) {
      this.#isHeld = isHeld;
      host("hold", this.#read, Number(isHeld));
    }
    ref() {
      this.#hold(true);
    }
    unref() {
      this.#hold(false);
    }
    setKeepAlive(milliseconds) {
      // The next read or write reports a connection that has ended.
      this.#inOrder(() => this.#io("keepAlive", Number(milliseconds))).catch(() => {});
    }
    write(data) {
      // The caller may use its buffer again at once.
      const bytes = isBytes(data) ? toBytes(data).slice() : encode(data);
      return this.#inOrder(() => this.#explain(write(this.#channel, bytes)));
    }
    startTls({ servername, ca, cert, key, alpn, rejectUnauthorized = true } = {}) {
      const name = servername || this.#hostname;
      const start = () => this.#io("tls", name, toPem(ca), toPem(cert), toPem(key), alpn, Number(rejectUnauthorized === false));
      return this.#inOrder(async () => void (await start()));
    }
    end() {
      return this.#inOrder(async () => void (await this.#io("end")));
    }
    close() {
      host("close", this.#channel);
    }
  }

  return { connect: Socket.connect, channelOf };
};
