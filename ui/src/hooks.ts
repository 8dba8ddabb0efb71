// Hooks that give views their data. Watches and polls run only while their view is shown and the tab is visible.
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { hasCode, signOut } from "./api";
import { Reflector, type Snapshot, type Source } from "./reflector";
import { Backoff, sleep } from "./retry";

/** Changes within this many milliseconds cause one redraw. */
const REDRAW_DELAY = 100;
/** The shortest pause between two loads of a poll, in milliseconds. */
const MIN_PAUSE = 1000;

export function useRedraw(): () => void {
  const [, setCount] = useState(0);
  return () => setCount((count) => count + 1);
}

/** Redraws the component periodically, for the ages that it shows. */
export function useClock(interval = 5000) {
  const redraw = useRedraw();
  useEffect(() => {
    const timer = setInterval(redraw, interval);
    return () => clearInterval(timer);
  }, []);
}

/** Redraws the component at each event of the window with this name. */
export function useEvent(name: string) {
  const redraw = useRedraw();
  useEffect(() => {
    addEventListener(name, redraw);
    // An event may have come between the first drawing and this effect.
    redraw();
    return () => removeEventListener(name, redraw);
  }, [name]);
}

/** A state that the browser's history keeps with the present view, so that Back restores it. */
export function useViewState<T>(name: string, initial: T): [T, (value: T) => void] {
  const [value, setValue] = useState<T>(history.state?.[name] ?? initial);
  useEffect(() => history.replaceState({ ...history.state, [name]: value }, ""), [value, location.hash]);
  return [value, setValue];
}

/** Runs a task while the tab is visible; its signal aborts when the tab is hidden, `key` changes or the view is left. */
function useTask(task: (signal: AbortSignal) => void, key: unknown) {
  useEffect(() => {
    let running = new AbortController();
    const restart = () => {
      running.abort();
      running = new AbortController();
      if (!document.hidden) task(running.signal);
    };
    restart();
    document.addEventListener("visibilitychange", restart);
    return () => {
      document.removeEventListener("visibilitychange", restart);
      running.abort();
    };
  }, [key]);
}

const activeReflectors = new Set<Reflector>();
const WATCH_CHANGED = "sampan-watch-changed";

/** Watches several lists. */
export function useWatches(sources: Source[]): Snapshot[] {
  const reflectors = useMemo(() => sources.map((source) => new Reflector(source)), [JSON.stringify(sources)]);
  const redraw = useRedraw();
  useTask((signal) => {
    let timer = 0;
    const publish = () => {
      timer = 0;
      if (!signal.aborted) redraw();
      dispatchEvent(new Event(WATCH_CHANGED));
    };
    const changed = () => void (timer ||= window.setTimeout(publish, REDRAW_DELAY));
    for (const reflector of reflectors) {
      activeReflectors.add(reflector);
      signal.addEventListener("abort", () => activeReflectors.delete(reflector));
      reflector.run(signal, changed);
    }
    signal.addEventListener("abort", changed);
    changed();
  }, reflectors);
  return reflectors.map((reflector) => reflector.snapshot);
}

export const useWatch = (source: Source): Snapshot => useWatches([source])[0];

/** The reason why objects on the page may be out of date; nothing while all watches work. */
export function useWatchError(): string | undefined {
  const [message, setMessage] = useState<string>();
  useEffect(() => {
    const update = () => setMessage([...activeReflectors].find(({ snapshot }) => snapshot.items && snapshot.error)?.snapshot.error?.message);
    addEventListener(WATCH_CHANGED, update);
    return () => removeEventListener(WATCH_CHANGED, update);
  }, []);
  return message;
}

type Poll<T> = {
  /** Identifies what is loaded; nothing is while this is empty. */
  key: string;
  load: (signal: AbortSignal) => Promise<T>;
  /** The milliseconds until the next load, which may be infinite. */
  interval: (value: T) => number;
  /** A change of this value causes a load before the interval has passed. */
  trigger?: unknown;
};

/** Loads what the API cannot watch. A failure removes the value, and is retried with backoff. */
export function usePoll<T>({ key, load, interval, trigger }: Poll<T>): { value?: T; error?: Error } {
  const [state, setState] = useState<{ key?: string; value?: T; error?: Error }>({});
  const wake = useRef(new AbortController());
  useEffect(() => wake.current.abort(), [trigger]);
  useTask(async (signal) => {
    const backoff = new Backoff();
    signal.addEventListener("abort", () => wake.current.abort());
    // A view that returns must not show what it had when it left.
    if (!key) setState({});
    while (key && !signal.aborted) {
      const woken = (wake.current = new AbortController()).signal;
      const start = performance.now();
      try {
        const value = await load(signal);
        if (signal.aborted) return;
        setState({ key, value });
        backoff.reset();
        // The pause grows with the time of a load, so that frequent triggers do not keep a slow server busy.
        const pause = Math.max(MIN_PAUSE, 3 * (performance.now() - start));
        await Promise.all([sleep(pause, signal), sleep(interval(value), woken)]);
      } catch (error) {
        if (signal.aborted) return;
        if (hasCode(error, 401)) return signOut(error.message);
        setState({ key, error: error as Error });
        await backoff.wait(signal, error);
      }
    }
  }, key);
  return state.key === key ? state : {};
}

/** The state of a request that the user starts. `run` ignores a call while another is under way. */
export function useAction() {
  const [state, setState] = useState<{ busy?: boolean; error?: Error }>({});
  const running = useRef(false);
  const run = async (action: () => Promise<unknown>) => {
    if (running.current) return;
    running.current = true;
    setState({ busy: true });
    try {
      await action();
      setState({});
    } catch (error) {
      setState({ error: error as Error });
    }
    running.current = false;
  };
  return { ...state, run };
}
