// The client socket of node:net and node:tls: a stream of Node.js over `connect` of "sampan".
import { Buffer } from "node:buffer";
import { Duplex } from "node:stream";
import { connect } from "sampan";
import { runIn } from "./context.js";

/** The method with which tls.js makes a socket secure before it connects. */
export const SECURE = Symbol();

/** Requests share connections, so a socket's events must not have the context of the one that happened to cause them. */
const detached = (callback) => runIn(undefined, callback);

/** Returns the options and the listener of a call such as `connect(port, host, listener)`. */
export function readArguments(values) {
  const listener = typeof values.at(-1) === "function" ? values.at(-1) : undefined;
  const options = Object.assign({}, ...values.filter((value) => typeof value === "object"));
  const [first, second] = values;
  if (typeof first === "string" && Number.isNaN(Number(first))) return [{ ...options, path: first }, listener];
  if (typeof first !== "object") options.port = first;
  if (typeof second === "string") options.host = second;
  return [options, listener];
}

export class Socket extends Duplex {
  connecting = false;
  bytesRead = 0;
  bytesWritten = 0;
  /** The open connection: the engine's `socket`, the Socket that is its `owner`, and whether it `isReading`. TLS takes it over. */
  #link;
  /** Its promise resolves when the connection can be used. */
  #opening = Promise.withResolvers();
  #cancellation = new AbortController();
  #tls;
  #onread;
  #timer;
  #isHeld = true;
  #keepAlive = 0;

  constructor(options = {}) {
    const { allowHalfOpen = false, highWaterMark, signal, onread, keepAlive, keepAliveInitialDelay } = options;
    // The event `close` of a socket has an argument.
    super({ allowHalfOpen, highWaterMark, signal, emitClose: false });
    this.#onread = onread;
    this.setKeepAlive(keepAlive, keepAliveInitialDelay);
  }

  get pending() {
    return !this.#link;
  }

  get readyState() {
    if (this.connecting) return "opening";
    if (this.readable) return this.writable ? "open" : "readOnly";
    return this.writable ? "writeOnly" : "closed";
  }

  [SECURE](options) {
    this.#tls = options;
  }

  connect(...values) {
    const [{ host, port, path, socket, timeout }, listener] = readArguments(values);
    if (this.destroyed || this.connecting || this.#link) throw new Error("a socket can connect only once: create a new one");
    if (listener) this.once(this.#tls ? "secureConnect" : "connect", listener);
    if (timeout) this.setTimeout(timeout);
    this.connecting = true;
    this.remotePort = socket?.remotePort ?? Number(port);
    detached(() => {
      const opened = socket ? this.#takeOver(socket) : this.#dial(host || "localhost", port, path);
      opened.then(
        () => this.#begin(socket ? [] : ["connect", "ready"]),
        (error) => this.destroy(error),
      );
    });
    return this;
  }

  async #dial(hostname, port, path) {
    if (path) throw new Error(`failed to connect to ${path}: Unix sockets do not work in WebAssembly`);
    const socket = await connect({ hostname, port, tls: this.#tls, signal: this.#cancellation.signal });
    this.#link = { socket, owner: this, isReading: false };
  }

  /** Begins TLS on another socket's connection, as protocols with STARTTLS do. */
  async #takeOver(plain) {
    if (!this.#tls || !(#link in plain)) throw new TypeError("the option `socket` must be a socket of node:net, and is only for TLS");
    plain.once("error", (error) => this.destroy(error));
    plain.once("close", () => this.destroy());
    this.once("close", () => plain.destroy());
    // This waits for the connection, and for what was written to it.
    await new Promise((resolve, reject) => plain.write("", (error) => (error ? reject(error) : resolve())));
    const link = plain.#link;
    plain.#link = undefined;
    plain.setTimeout(0);
    link.owner = this;
    this.#link = link;
    if (!this.destroyed) await link.socket.startTls(this.#tls);
  }

  #begin(events) {
    if (this.destroyed) return this.#link.socket.close();
    this.connecting = false;
    this.#configure();
    this.#timer?.refresh();
    this.#opening.resolve();
    if (this.#onread && !this.isPaused()) this.resume();
    // A socket reads without a listener too, and so learns that its peer has left.
    this._read();
    for (const event of this.#tls ? [...events, "secureConnect"] : events) this.emit(event);
  }

  #configure() {
    const socket = this.destroyed ? undefined : this.#link?.socket;
    socket?.setKeepAlive(this.#keepAlive);
    if (this.#isHeld) socket?.ref();
    else socket?.unref();
    return this;
  }

  _read() {
    const link = this.#link;
    if (!link || link.isReading || this.connecting) return;
    link.isReading = true;
    const receive = (bytes) => {
      link.isReading = false;
      link.owner.#receive(bytes);
    };
    detached(() => link.socket.read().then(receive, (error) => link.owner.destroy(error)));
  }

  #receive(bytes) {
    if (this.destroyed) return;
    this.#timer?.refresh();
    this.bytesRead += bytes?.length ?? 0;
    this.push(bytes);
    // This emits `end` even if nothing listens for data.
    if (bytes === null) this.read(0);
  }

  emit(event, ...values) {
    if (event === "data" && this.#onread) return this.#deliver(values[0]);
    return detached(() => super.emit(event, ...values));
  }

  /** Passes a chunk on through the buffer of the option `onread`. */
  #deliver(chunk) {
    const { buffer, callback } = this.#onread;
    const target = typeof buffer === "function" ? buffer() : buffer;
    const count = Math.min(chunk.length, target.length);
    target.set(chunk.subarray(0, count));
    if (detached(() => callback.call(this, count, target)) === false) this.pause();
    if (count < chunk.length) this.unshift(chunk.subarray(count));
    return true;
  }

  _writev(chunks, callback) {
    const bytes = chunks.length === 1 ? chunks[0].chunk : Buffer.concat(chunks.map(({ chunk }) => chunk));
    const write = () => {
      this.#timer?.refresh();
      this.bytesWritten += bytes.length;
      return this.#link.socket.write(bytes);
    };
    detached(() => this.#opening.promise.then(write).then(() => callback(), callback));
  }

  _final(callback) {
    if (!this.connecting && !this.#link) return callback();
    // A peer that has closed the connection need not be told.
    const fail = (error) => callback(this.readableEnded ? null : error);
    detached(() => this.#opening.promise.then(() => this.#link.socket.end()).then(() => callback(), fail));
  }

  _destroy(error, callback) {
    this.connecting = false;
    this.setTimeout(0);
    this.#cancellation.abort();
    this.#link?.socket.close();
    // This fails the writes that wait for the connection.
    this.#opening.promise.catch(() => {});
    this.#opening.reject(error ?? new Error("the socket was closed before it had connected"));
    callback(error);
    process.nextTick(() => this.emit("close", Boolean(error)));
  }

  destroySoon() {
    this.end(() => this.destroy());
  }

  setTimeout(delay, listener) {
    clearTimeout(this.#timer);
    this.timeout = delay;
    this.#timer = delay > 0 && !this.destroyed ? setTimeout(() => this.emit("timeout"), delay).unref() : undefined;
    if (listener && delay > 0) this.once("timeout", listener);
    else if (listener) this.off("timeout", listener);
    return this;
  }

  /** The engine never delays small writes. */
  setNoDelay() {
    return this;
  }

  setKeepAlive(isEnabled, delay) {
    // Without a delay, Linux waits for two hours.
    this.#keepAlive = isEnabled ? delay || 7_200_000 : 0;
    return this.#configure();
  }

  ref() {
    this.#isHeld = true;
    return this.#configure();
  }

  unref() {
    this.#isHeld = false;
    return this.#configure();
  }
}
