// Keeps a copy of a list current: lists once, then watches, and resumes from the last resource version.
import { ApiError, type Json, type Kind, type Selectors, get, hasCode, isTransient, pages, path, query, selectFields, signOut } from "./api";
import { objectKey } from "./kinds";
import { Backoff, sleep } from "./retry";
import { readWatch } from "./watch-socket";

const TABLE = "application/json;as=Table;v=v1;g=meta.k8s.io";
/** A watch that has lasted this many milliseconds resets the backoff. */
const HEALTHY_AFTER = 10_000;
/** The interval of lists for a kind that has no watch, such as metrics. */
const RELIST_INTERVAL = 15_000;

export type Source = Selectors & {
  kind: Kind;
  namespace: string;
  /** Selects one object. */
  name?: string;
  /** Requests kubectl's columns, with the metadata or the whole of each object; an item then has a `row`. */
  table?: "Metadata" | "Object";
};

export type Column = { name: string; priority: number; type: string };
export type Row = { cells: unknown[]; receivedAt: number };

/** `items` is missing until the first list has arrived. With `items`, an `error` means that they may be out of date. */
export type Snapshot = { items?: Json[]; columns?: Column[]; error?: Error };

export class Reflector {
  private objects?: Map<string, Json>;
  private columns?: Column[];
  private error?: Error;
  /** Empty if the next step is a list. */
  private resourceVersion = "";
  private cached?: Snapshot;

  constructor(private readonly source: Source) {}

  /** The same value until something changes. */
  get snapshot(): Snapshot {
    return (this.cached ??= { items: this.objects && [...this.objects.values()], columns: this.columns, error: this.error });
  }

  /** Runs until the signal aborts. A later call resumes. */
  async run(signal: AbortSignal, onChange: () => void) {
    const backoff = new Backoff();
    const changed = () => {
      this.cached = undefined;
      onChange();
    };
    const setError = (error?: Error) => {
      if (error === this.error) return;
      this.error = error;
      changed();
    };
    while (!signal.aborted) {
      let openedAt = Infinity;
      const opened = () => {
        openedAt = performance.now();
        setError();
      };
      try {
        if (!this.resourceVersion) {
          const isFirst = !this.objects;
          await this.list(signal);
          if (isFirst) setError();
          changed();
        }
        if (this.source.kind.verbs.includes("watch")) {
          await this.watch(signal, opened, changed);
        } else {
          opened();
          this.resourceVersion = "";
          await sleep(RELIST_INTERVAL, signal);
        }
      } catch (error) {
        if (signal.aborted) return;
        if (hasCode(error, 401)) return signOut(error.message);
        // Listing again is the remedy for an expired version (410). It also updates the view, slowly, for a user who
        // may not watch, or behind a proxy without WebSockets.
        if (!isTransient(error)) this.resourceVersion = "";
        if (!this.objects || !hasCode(error, 410)) setError(error as Error);
      }
      if (performance.now() - openedAt > HEALTHY_AFTER) backoff.reset();
      await backoff.wait(signal, this.error);
    }
  }

  private get parameters(): Json {
    const { labelSelector, fieldSelector, name, table } = this.source;
    const byName = name && selectFields({ "metadata.name": name });
    return { labelSelector, fieldSelector: byName || fieldSelector, includeObject: table };
  }

  /** The items of a list's page, or of a table. */
  private itemsOf(page: Json): Json[] {
    if (page.columnDefinitions?.length) this.columns = page.columnDefinitions;
    return page.rows?.map(({ object, cells }: Json) => ({ ...object, row: { cells, receivedAt: Date.now() } })) ?? page.items ?? [];
  }

  private async list(signal: AbortSignal) {
    const { kind, namespace, name, table } = this.source;
    const objects = new Map<string, Json>();
    let resourceVersion = "";
    try {
      for await (const page of pages(path(kind, namespace), this.parameters, { accept: table && TABLE, signal })) {
        resourceVersion ||= page.metadata?.resourceVersion ?? "";
        for (const item of this.itemsOf(page)) store(objects, item);
      }
    } catch (error) {
      if (!name || !hasCode(error, 403)) throw error;
      // The user may be allowed to get the object, but not to list it.
      await get(path(kind, namespace, name), signal).then(
        (object) => store(objects, object),
        (error) => hasCode(error, 404) || Promise.reject(error),
      );
    }
    signal.throwIfAborted();
    this.objects = objects;
    this.resourceVersion = resourceVersion;
  }

  private async watch(signal: AbortSignal, onOpen: () => void, onChange: () => void) {
    signal.throwIfAborted();
    const { kind, namespace, table } = this.source;
    const options = { watch: true, allowWatchBookmarks: true, resourceVersion: this.resourceVersion };
    const url = path(kind, namespace) + query({ ...this.parameters, ...options });
    const connection = new AbortController();
    const close = () => connection.abort();
    let failure: unknown;
    const fail = (error: unknown) => {
      failure ??= error;
      close();
    };
    const onLine = (line: string) => {
      if (connection.signal.aborted || !line) return;
      try {
        if (this.apply(JSON.parse(line))) onChange();
      } catch (error) {
        fail(error);
      }
    };
    signal.addEventListener("abort", close);
    await readWatch(url, table ? TABLE : "application/json", connection.signal, { onOpen, onLine }).catch(fail);
    signal.removeEventListener("abort", close);
    if (failure) throw failure;
  }

  /** Applies a watch event, and returns whether it has changed an object. */
  private apply({ type, object }: Json): boolean {
    if (type === "ERROR") throw new ApiError(object.code, object.message, object.details);
    this.resourceVersion = object.metadata.resourceVersion;
    if (type === "BOOKMARK" || !this.objects) return false;
    for (const item of this.source.table ? this.itemsOf(object) : [object]) {
      if (type === "DELETED") this.objects.delete(objectKey(item));
      else store(this.objects, item);
    }
    return true;
  }
}

function store(objects: Map<string, Json>, object: Json) {
  // No view shows this field, which is often the larger part of an object.
  delete object.metadata.managedFields;
  objects.set(objectKey(object), object);
}
