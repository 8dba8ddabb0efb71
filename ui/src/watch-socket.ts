// The one WebSocket that carries all watches of this window. `runtime/roles/src/ui/watches.rs` has its protocol.
import { ApiError, errorOf, get, openSocket } from "./api";
import { sleep } from "./retry";
import { type LineHandler, LineSplitter, explainFailedHandshake } from "./stream";

const PATH = "/ui/watches";
/** The server closes the socket after two minutes. One that lasts for this many milliseconds has been lost without notice. */
const DEADLINE = 135_000;
/** The milliseconds between two questions whether the server is there, and the time that it has for an answer. */
const PROBE_INTERVAL = 5000;
const PROBE_TIMEOUT = 10_000;
const SILENCE = new ApiError(0, "The server does not respond.");

type Watch = { onCode: (code: number) => void; onData: (data: Uint8Array) => void; onEnd: (error?: unknown) => void };

let shared: WatchSocket | undefined;

class WatchSocket {
  private readonly socket = openSocket(PATH, "watches.sampan.dev");
  private readonly watches = new Map<number, Watch>();
  private readonly deadline = setTimeout(() => this.close(SILENCE), DEADLINE);
  private readonly closed = new AbortController();
  private lastId = 0;
  /** The messages that wait for the handshake; nothing after it. */
  private waiting?: string[] = [];

  constructor() {
    this.socket.onopen = () => {
      this.waiting?.forEach((message) => this.socket.send(message));
      this.waiting = undefined;
    };
    this.socket.onmessage = ({ data }) => this.receive(data);
    this.socket.onclose = () => (this.waiting ? explainFailedHandshake(PATH).catch((error) => this.close(error)) : this.close());
    this.probe();
  }

  /** A machine that loses its power closes no connection, so its watches look like those of a quiet cluster. */
  private async probe() {
    const { signal } = this.closed;
    for (;;) {
      await sleep(PROBE_INTERVAL, signal);
      if (signal.aborted) return;
      const timeout = AbortSignal.timeout(PROBE_TIMEOUT);
      // A refusal is an answer too.
      await get("/version", AbortSignal.any([signal, timeout])).catch(() => timeout.aborted && this.close(SILENCE));
    }
  }

  /** Returns a function that cancels the watch. */
  add(path: string, accept: string, watch: Watch): () => void {
    const id = ++this.lastId;
    this.watches.set(id, watch);
    this.send({ id, path, accept });
    return () => this.watches.has(id) && (this.send({ id }), this.end(id));
  }

  private send(message: object) {
    if (this.waiting) this.waiting.push(JSON.stringify(message));
    else this.socket.send(JSON.stringify(message));
  }

  private receive(data: string | ArrayBuffer) {
    if (typeof data !== "string") return this.watches.get(new DataView(data).getUint32(0))?.onData(new Uint8Array(data, 4));
    const { id, code } = JSON.parse(data);
    if (code) this.watches.get(id)?.onCode(code);
    else this.end(id);
  }

  private end(id: number) {
    this.watches.get(id)?.onEnd();
    this.watches.delete(id);
    if (!this.watches.size) this.close();
  }

  private close(error?: unknown) {
    if (shared === this) shared = undefined;
    clearTimeout(this.deadline);
    this.closed.abort();
    this.socket.onopen = this.socket.onmessage = this.socket.onclose = null;
    this.socket.close();
    for (const watch of this.watches.values()) watch.onEnd(error);
    this.watches.clear();
  }
}

/** Reads a watch until it or the socket ends. An incomplete last line is dropped. */
export function readWatch(path: string, accept: string, signal: AbortSignal, { onOpen, onLine }: LineHandler): Promise<void> {
  return new Promise((resolve, reject) => {
    signal.throwIfAborted();
    let refusal: { code: number; text: string } | undefined;
    const splitter = new LineSplitter((line) => (refusal ? (refusal.text += line) : onLine(line)));
    const cancel = (shared ??= new WatchSocket()).add(path, accept, {
      onCode: (code) => (code === 200 ? onOpen?.() : (refusal = { code, text: "" })),
      onData: (data) => splitter.push(data),
      onEnd: (error) => {
        signal.removeEventListener("abort", cancel);
        if (refusal) splitter.finish();
        if (refusal || error) reject(refusal ? errorOf(refusal.code, refusal.text) : error);
        else resolve();
      },
    });
    signal.addEventListener("abort", cancel);
  });
}
