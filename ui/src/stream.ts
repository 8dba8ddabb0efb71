// Reads streamed responses line by line. Browsers open at most six HTTP/1 connections to a server, for all tabs
// together, and `sampan dashboard` speaks HTTP/1. WebSockets do not count, so all long streams use them.
import { ApiError, openSocket, send } from "./api";

/** `onLine` must not throw. */
export type LineHandler = { onOpen?: () => void; onLine: (line: string) => void };

/** Splits chunks into lines; a chunk may end inside a line or a character. */
export class LineSplitter {
  private readonly decoder = new TextDecoder();
  private partial = "";

  constructor(private readonly onLine: (line: string) => void) {}

  push(chunk: string | ArrayBuffer | Uint8Array) {
    const lines = (typeof chunk === "string" ? chunk : this.decoder.decode(chunk, { stream: true })).split("\n");
    lines[0] = this.partial + lines[0];
    this.partial = lines.pop() ?? "";
    for (const line of lines) this.onLine(line);
  }

  finish() {
    if (this.partial) this.onLine(this.partial);
  }
}

/** Reads an HTTP response to its end. */
export async function readHttp(path: string, accept: string, signal: AbortSignal, { onOpen, onLine }: LineHandler) {
  const reader = (await send(path, { accept, signal })).body?.getReader();
  onOpen?.();
  const splitter = new LineSplitter(onLine);
  while (reader) {
    const { value } = await reader.read().catch(() => Promise.reject(new ApiError(0, "The connection to the server was lost.")));
    if (!value) break;
    splitter.push(value);
  }
  splitter.finish();
}

/** Reads a log over a WebSocket, until that closes. An incomplete last line is dropped. */
export async function readSocket(path: string, signal: AbortSignal, { onOpen, onLine }: LineHandler) {
  signal.throwIfAborted();
  const socket = openSocket(path, "binary.k8s.io");
  const splitter = new LineSplitter(onLine);
  let opened = false;
  await new Promise<void>((resolve) => {
    const close = () => {
      signal.removeEventListener("abort", close);
      socket.onopen = socket.onmessage = socket.onclose = null;
      socket.close();
      resolve();
    };
    signal.addEventListener("abort", close);
    socket.onclose = close;
    socket.onmessage = ({ data }) => splitter.push(data);
    socket.onopen = () => {
      opened = true;
      onOpen?.();
    };
  });
  if (!opened) await explainFailedHandshake(path, signal);
}

/** Browsers hide the response to a failed handshake. The same request over HTTP throws the server's reason. */
export async function explainFailedHandshake(path: string, signal?: AbortSignal): Promise<never> {
  await (await send(path, { accept: "*/*", signal })).body?.cancel();
  throw new Error("The server cannot be reached by WebSocket.");
}
