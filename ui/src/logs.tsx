// The logs of a pod, or of all pods of a workload, merged by time and updated continuously.
import type { ComponentChildren } from "preact";
import { useEffect, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { toCss } from "./ansi";
import type { Json, ObjectRef } from "./api";
import { localTime } from "./figures";
import { useAction, useWatch, useWatches } from "./hooks";
import { controllerOf, isKind, jobs, pods as podKind } from "./kinds";
import { LogCursor, type LogLine, type LogSource, MAX_LINES, downloadLogs, followLog, logSources } from "./log-stream";
import { Button, Checkbox, Loading, Notice, Problem, SearchField, Select } from "./parts";
import { containersOf } from "./pod";

/** The largest number of containers that are shown at once. A server with 64 MiB allows a user about 30 streams of logs. */
const MAX_SOURCES = 12;
/** The shortest time between two updates of the view, in milliseconds. */
const REDRAW_DELAY = 200;
const COLOURS = ["text-sky-300", "text-amber-300", "text-lime-300", "text-pink-300", "text-violet-300", "text-teal-300"];

/** Follows the sources. Lines stay when their source goes; all go when `selection` changes. */
function useLogLines(sources: LogSource[], selection: string) {
  const [, redraw] = useState({});
  const log = useMemo(
    () => ({
      lines: [] as LogLine[],
      isCut: false,
      errors: new Map<string, string>(),
      cursors: new Map<string, LogCursor>(),
      streams: new Map<string, AbortController>(),
      timer: 0,
    }),
    [selection],
  );
  useEffect(() => () => log.streams.forEach((stream) => stream.abort()), [log]);
  useEffect(() => {
    const publish = () => {
      log.timer = 0;
      log.isCut ||= log.lines.length > MAX_LINES;
      log.lines = log.lines.sort((a, b) => (a.time < b.time ? -1 : Number(a.time > b.time))).slice(-MAX_LINES);
      redraw({});
    };
    const changed = () => void (log.timer ||= window.setTimeout(publish, REDRAW_DELAY));
    for (const [run, stream] of log.streams) {
      if (sources.some((source) => source.run === run)) continue;
      stream.abort();
      log.streams.delete(run);
      log.errors.delete(run);
      changed();
    }
    for (const source of sources.filter(({ run }) => !log.streams.has(run))) {
      const stream = new AbortController();
      const cursor = log.cursors.get(source.id) ?? new LogCursor();
      log.streams.set(source.run, stream);
      log.cursors.set(source.id, cursor);
      const onLine = (line: LogLine) => {
        log.lines.push(line);
        changed();
      };
      const onError = (error?: Error) => {
        if (error) log.errors.set(source.run, `${source.pod}/${source.container}: ${error.message}`);
        else log.errors.delete(source.run);
        changed();
      };
      followLog(source, cursor, stream.signal, { onLine, onError });
    }
  }, [log, sources.map(({ run }) => run).join()]);
  return { lines: log.lines, isCut: log.isCut, errors: [...log.errors.values()] };
}

/** A line never changes, and Preact skips elements that it has drawn before. */
const drawnSpans = new WeakMap<LogLine, ComponentChildren>();

function spansOf(line: LogLine): ComponentChildren {
  if (!drawnSpans.has(line)) {
    drawnSpans.set(line, line.spans.map(({ text, style }) => (Object.values(style).some(Boolean) ? <span style={toCss(style)}>{text}</span> : text)));
  }
  return drawnSpans.get(line);
}

type LogBoxProps = { lines: LogLine[]; prefix: (source: LogSource) => string; showsTimes: boolean; footer: string };

/** Stays at its end while lines arrive, unless the user has scrolled up. */
function LogBox({ lines, prefix, showsTimes, footer }: LogBoxProps) {
  const box = useRef<HTMLPreElement>(null);
  const atEnd = useRef(true);
  const colours = useRef(new Map<string, string>()).current;
  useLayoutEffect(() => {
    if (atEnd.current && box.current) box.current.scrollTop = box.current.scrollHeight;
  });
  const scrolled = ({ currentTarget }: Event) => {
    const { scrollHeight, scrollTop, clientHeight } = currentTarget as Element;
    atEnd.current = scrollHeight - scrollTop - clientHeight < 30;
  };
  return (
    <pre ref={box} onScroll={scrolled} class="bg-neutral text-neutral-content rounded-box h-[60dvh] overflow-auto p-3 text-xs whitespace-pre-wrap wrap-anywhere" data-logs>
      {lines.map((line) => {
        if (!colours.has(line.source.id)) colours.set(line.source.id, COLOURS[colours.size % COLOURS.length]);
        return (
          <div key={line} class="min-h-4" title={line.time}>
            {showsTimes && <span class="opacity-70">{localTime(line.time)} </span>}
            <span class={colours.get(line.source.id)}>{prefix(line.source)}</span>
            {spansOf(line)}
          </div>
        );
      })}
      <span class="opacity-70">{footer}</span>
    </pre>
  );
}

export function Logs({ target, pods }: { target: ObjectRef; pods: Json[] }) {
  const [pod, setPod] = useState("");
  const [container, setContainer] = useState("");
  const [previous, setPrevious] = useState(false);
  const [showsTimes, setShowsTimes] = useState(false);
  const [words, setWords] = useState("");
  const download = useAction();
  const newestFirst = [...pods].sort((a, b) => b.metadata.creationTimestamp.localeCompare(a.metadata.creationTimestamp));
  const sources = newestFirst
    .flatMap((each) => logSources(each, previous))
    .filter((source) => (!pod || source.pod === pod) && (!container || source.container === container));
  const { lines, isCut, errors } = useLogLines(sources.slice(0, MAX_SOURCES), `${pod}/${container}/${previous}`);
  // A selected pod stays an option after it is deleted.
  const podNames = [...new Set([...pods.map(({ metadata }) => metadata.name), pod])].filter(Boolean).sort();
  const containers = [...new Set([...pods.flatMap(containersOf).map(({ name }) => name), container])].filter(Boolean);
  const isWorkload = !isKind(target.kind, podKind);
  const prefix = (source: LogSource) => {
    const names = [isWorkload && !pod && source.pod, containers.length > 1 && !container && source.container].filter(Boolean);
    return names.length ? `${names.join("/")} ` : "";
  };
  const needle = words.toLowerCase();
  const shown = needle ? lines.filter((line) => (prefix(line.source) + line.text).toLowerCase().includes(needle)) : lines;
  const absence = previous ? "(no container has restarted)" : "(no container has started)";
  const footer = sources.some(({ isRunning }) => isRunning) ? "" : sources.length || lines.length ? "(end)" : absence;
  return (
    <>
      <div class="mb-2 flex flex-wrap items-center gap-3">
        {isWorkload && <Select label="Pod" all="All pods" options={podNames} value={pod} onSelect={setPod} />}
        {containers.length > 1 && <Select label="Container" all="All containers" options={containers} value={container} onSelect={setContainer} />}
        <Checkbox checked={previous} onChange={setPrevious}>
          Before the last restart
        </Checkbox>
        <Checkbox checked={showsTimes} onChange={setShowsTimes}>
          Times
        </Checkbox>
        <Button disabled={download.busy || !sources.length} onClick={() => download.run(() => downloadLogs(sources, `${pod || target.name}.log`))}>
          Download
        </Button>
        <SearchField value={words} onInput={setWords} />
      </div>
      {sources.length > MAX_SOURCES && (
        <Notice type="warning">{`These are the newest ${MAX_SOURCES} of ${sources.length} containers. Select a pod, or download the logs of all.`}</Notice>
      )}
      {isCut && <p class="mb-2 text-sm">{`These are the last ${MAX_LINES.toLocaleString("en")} lines, and the search covers only them. "Download" has all.`}</p>}
      <Problem error={download.error} />
      <Problem error={errors.join("\n")} />
      <LogBox lines={shown} prefix={prefix} showsTimes={showsTimes} footer={footer} />
    </>
  );
}

/** An empty selector selects no pods here, unlike in a request. */
export function WorkloadLogs({ target, labelSelector }: { target: ObjectRef; labelSelector: string }) {
  const [snapshot] = useWatches(labelSelector ? [{ kind: podKind, namespace: target.namespace, labelSelector }] : []);
  if (snapshot?.error && !snapshot.items) return <Problem error={snapshot.error} />;
  return snapshot && !snapshot.items ? <Loading /> : <Logs target={target} pods={snapshot?.items ?? []} />;
}

export function CronJobLogs({ target, uid }: { target: ObjectRef; uid: string }) {
  const { namespace } = target;
  const allJobs = useWatch({ kind: jobs, namespace });
  const jobPods = useWatch({ kind: podKind, namespace, labelSelector: "batch.kubernetes.io/job-name" });
  const error = allJobs.error ?? jobPods.error;
  if (!allJobs.items || !jobPods.items) return error ? <Problem error={error} /> : <Loading />;
  const ownJobs = new Set(allJobs.items.filter((job) => controllerOf(job)?.uid === uid).map(({ metadata }) => metadata.uid));
  return <Logs target={target} pods={jobPods.items.filter((pod) => ownJobs.has(controllerOf(pod)?.uid))} />;
}
