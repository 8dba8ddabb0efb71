// Reads the logs of containers: follows them across broken connections and restarts, and downloads them.
import { AnsiDecoder, type Span } from "./ansi";
import { type Json, hasCode, isTransient, path, query, send } from "./api";
import { pods } from "./kinds";
import { containerStatus, containersOf } from "./pod";
import { Backoff } from "./retry";
import { readHttp, readSocket } from "./stream";

/** The largest number of lines that the page keeps. A download has all. */
export const MAX_LINES = 5000;
/** A stream that has lasted this many milliseconds resets the backoff. */
const HEALTHY_AFTER = 10_000;

export type LogSource = {
  /** Stays the same when the container restarts. */
  id: string;
  /** Changes when the container starts or ends. */
  run: string;
  pod: string;
  container: string;
  url: string;
  previous: boolean;
  isRunning: boolean;
};

/** `time` has nine decimals, so that timestamps compare as strings. `text` is that of the spans. */
export type LogLine = { source: LogSource; time: string; text: string; spans: Span[] };

/** The containers of a pod that have a log, or with `previous`, one from before their last restart. */
export function logSources(pod: Json, previous: boolean): LogSource[] {
  const { namespace, name, uid } = pod.metadata;
  return containersOf(pod).flatMap(({ name: container }) => {
    const { state, lastState, restartCount } = containerStatus(pod, container) ?? {};
    if (!lastState?.terminated && (previous || !(state?.running || state?.terminated))) return [];
    const isRunning = !previous && Boolean(state?.running);
    const id = `${uid}/${container}`;
    // A crash replaces the previous log before the next restart is counted.
    const run = [id, restartCount, isRunning, lastState?.terminated?.containerID, lastState?.terminated?.finishedAt].join("/");
    return [{ id, run, pod: name, container, url: `${path(pods, namespace, name)}/log`, previous, isRunning }];
  });
}

const logUrl = ({ url, container, previous }: LogSource, parameters: Json) => url + query({ container, previous, timestamps: true, ...parameters });

/** The position in a container's log. `sinceTime` counts whole seconds, so a resumed log repeats lines, which this drops. */
export class LogCursor {
  private time = "";
  /** The number of lines with that time that have been read. */
  private count = 0;
  private readonly decoder = new AnsiDecoder();

  get parameters(): Json {
    // One line more than the page keeps tells it that the log is longer.
    return { sinceTime: this.time && `${this.time.slice(0, 19)}Z`, tailLines: MAX_LINES + 1 };
  }

  /** A handler for the lines of one response. */
  reader(source: LogSource, onLine: (line: LogLine) => void): (raw: string) => void {
    let repeated = this.count;
    let isCaughtUp = false;
    return (raw) => {
      const match = /^(\d{4}-\d\d-\d\dT[\d:]{8})\.?(\d*)Z ?/.exec(raw);
      const time = match ? `${match[1]}.${match[2].padEnd(9, "0")}Z` : this.time;
      if (!isCaughtUp && (time < this.time || (time === this.time && repeated-- > 0))) return;
      isCaughtUp = true;
      this.count = time === this.time ? this.count + 1 : 1;
      this.time = time;
      const spans = this.decoder.decode(raw.slice(match?.[0].length ?? 0));
      onLine({ source, time, text: spans.map(({ text }) => text).join(""), spans });
    };
  }
}

type LogHandler = { onLine: (line: LogLine) => void; onError: (error?: Error) => void };

/** Reads a log from the cursor on, and follows it while its container runs, until the signal aborts. */
export async function followLog(source: LogSource, cursor: LogCursor, signal: AbortSignal, { onLine, onError }: LogHandler) {
  const backoff = new Backoff();
  while (!signal.aborted) {
    let failure: Error | undefined;
    try {
      // The plain request also updates the log while the server refuses another stream.
      await readHttp(logUrl(source, cursor.parameters), "*/*", signal, { onLine: cursor.reader(source, onLine) });
      if (!source.isRunning) return onError();
      const start = performance.now();
      await readSocket(logUrl(source, { ...cursor.parameters, follow: true }), signal, { onOpen: onError, onLine: cursor.reader(source, onLine) });
      if (performance.now() - start > HEALTHY_AFTER) backoff.reset();
    } catch (error) {
      if (signal.aborted) return;
      onError((failure = error as Error));
      if (hasCode(error, 401, 403, 404) || (!source.isRunning && !isTransient(error))) return;
    }
    await backoff.wait(signal, failure);
  }
}

/** Saves the whole logs in one file, one container after the other. Throws afterwards if a log is missing in it. */
export async function downloadLogs(sources: LogSource[], fileName: string) {
  const parts: BlobPart[] = [];
  const failures: string[] = [];
  for (const source of sources) {
    const name = `${source.pod}/${source.container}`;
    if (sources.length > 1) parts.push(`${parts.length ? "\n" : ""}==> ${name} <==\n`);
    try {
      parts.push(await (await send(logUrl(source, {}), { accept: "*/*" })).blob());
    } catch (error) {
      failures.push(`Failed to download the log of ${name}: ${(error as Error).message}`);
      parts.push(`${failures.at(-1)}\n`);
    }
  }
  if (failures.length < sources.length) {
    const href = URL.createObjectURL(new Blob(parts, { type: "text/plain" }));
    Object.assign(document.createElement("a"), { href, download: fileName }).click();
    // The browser reads the blob after the click has returned.
    setTimeout(() => URL.revokeObjectURL(href), 60_000);
  }
  if (failures.length) throw new Error(failures.join("\n"));
}
