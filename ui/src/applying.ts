// Creates or changes the objects of a manifest by server-side apply. One that fails does not stop the others.
import { type Node, isMap as isMapNode, isNode, isSeq } from "yaml";
import { type ApiError, type Json, type Kind, MANAGER, discover, hasCode, path, query, send, warnings } from "./api";
import { definitions, findKind, isKind, secrets } from "./kinds";
import { isEqual, isMap, loadStored, readDocuments, readStored, valueOf, withoutStatus } from "./manifest";
import { sleep } from "./retry";
import { refuseMask } from "./secret-text";

/** How often the kinds are read again after a definition has been applied, and the milliseconds between two tries. */
const DISCOVERIES = 20;
const DISCOVERY_PAUSE = 500;

const pause = () => sleep(DISCOVERY_PAUSE, new AbortController().signal);

/** How applying would change an existing object. `overrides` names the fields that other programs have set. */
export type Change = { before: Json; after: Json; isSecret: boolean; isForced: boolean; overrides: string[] };

/** One object of a manifest. The API gets its `text` as it was written. With an `error`, it is not applied. It `isUnseen` if its change is unknown. */
export type Entry = { title: string; text: string; object: Json; error?: string; change?: Change; isUnseen?: boolean };

export type Result = { message: string; hasFailed?: boolean; warnings?: string[] };

/** The text of a node, with the indentation of its first line. */
function sourceOf(text: string, { range }: Node): string {
  const [start = 0, end] = range ?? [];
  const column = start - (text.lastIndexOf("\n", start - 1) + 1);
  return " ".repeat(Math.max(0, column)) + text.slice(start, end);
}

function entriesOf(text: string, node: unknown, object: unknown, place: string): Entry[] {
  const items = isMapNode(node) && node.get("items");
  if (isMap(object) && /List$/.test(object.kind) && isSeq(items)) {
    return items.items.flatMap((item, at) => entriesOf(text, item, object.items[at], `${place}, item ${at + 1}`));
  }
  const { apiVersion, kind, metadata } = isMap(object) ? object : ({} as Json);
  if (!isNode(node) || ![apiVersion, kind, metadata?.name].every((value) => value && typeof value === "string")) {
    return [{ title: place, text: "", object: {}, error: "apiVersion, kind and metadata.name must say what it is." }];
  }
  return [{ title: `${kind} ${metadata.name}`, text: sourceOf(text, node), object: object as Json }];
}

/** The objects in the documents and Lists of YAML or JSON. Pure. */
export function split(manifest: string): Entry[] {
  // As in kubectl, each `---` begins a document, so that an open quote cannot swallow the later ones.
  const documents = manifest.split(/^(?=---(?:\s|$))/m).flatMap((text) => readDocuments(text).map((document) => ({ text, document })));
  return documents.flatMap(({ text, document }, at) => {
    const place = `Document ${at + 1}`;
    try {
      const value = valueOf(document);
      return value === null ? [] : entriesOf(text, document.contents, value, place);
    } catch (error) {
      return [{ title: place, text: "", object: {}, error: (error as Error).message }];
    }
  });
}

function urlOf({ apiVersion, metadata }: Json, kind: Kind, namespace: string): string {
  const version = apiVersion.slice(apiVersion.indexOf("/") + 1);
  return path({ ...kind, version }, metadata.namespace || namespace || "default", metadata.name);
}

/** Without `force`, the API refuses to change a field that another manager has set. */
function request(url: string, text: string, options: { force?: boolean; dryRun?: "All" }): Promise<Response> {
  const parameters = query({ ...MANAGER, fieldValidation: "Strict", ...options });
  return send(url + parameters, { method: "PATCH", type: "application/apply-patch+yaml", body: text });
}

/** Nothing for a new object, or one that stays as it is. */
async function changeOf({ text, object }: Entry, kind: Kind, namespace: string): Promise<Change | undefined> {
  const isSecret = isKind(kind, secrets);
  // The text may have been copied from a Secret's masked YAML.
  if (isSecret) refuseMask("It", JSON.stringify([object.data, object.stringData, object.metadata.annotations]));
  const url = urlOf(object, kind, namespace);
  const stored = await loadStored(url).catch((error) => (hasCode(error, 404) ? undefined : Promise.reject(error)));
  if (!stored) return undefined;
  let conflict: ApiError | undefined;
  const response = await request(url, text, { dryRun: "All" }).catch((error) => {
    if (!hasCode(error, 409)) throw error;
    conflict = error;
    return request(url, text, { dryRun: "All", force: true });
  });
  const [before, after] = [stored, await readStored(response)].map(({ object }) => withoutStatus(object));
  const causes: Json[] = conflict?.details.causes ?? [];
  const overrides = causes.filter(({ message }) => !message.includes(`"${MANAGER.fieldManager}"`)).map(({ field, message }) => `${field}: ${message}`);
  return isEqual(before, after) && !conflict ? undefined : { before, after, isSecret, isForced: Boolean(conflict), overrides };
}

/** Finds out by dry runs what applying would change in existing objects. */
export async function preview(entries: Entry[], namespace: string): Promise<Entry[]> {
  const all = await discover();
  const previewed: Entry[] = [];
  for (const entry of entries) {
    const kind = findKind(all, entry.object);
    try {
      previewed.push({ ...entry, change: kind && (await changeOf(entry, kind, namespace)) });
    } catch (error) {
      // A dry run still has the old definition of an object whose manifest brings a new one.
      const isRedefined = previewed.some(({ object, change }) => change && object.kind === definitions.kind && object.spec.group === kind?.group);
      previewed.push(isRedefined ? { ...entry, isUnseen: true } : { ...entry, error: (error as Error).message });
    }
  }
  return previewed;
}

/** Applies previewed entries in their order. */
export async function* applyAll(entries: Entry[], namespace: string): AsyncGenerator<Result> {
  let all = await discover();
  let discoveries = 0;
  for (const { title, text, object, error, change, isUnseen } of entries) {
    try {
      if (error) throw new Error(error);
      if (isUnseen) await pause();
      // The API serves the kind of a new definition after a moment.
      for (; !findKind(all, object) && discoveries > 0; discoveries--) {
        await pause();
        all = await discover();
      }
      const kind = findKind(all, object);
      if (!kind) throw new Error(`the API has no such kind in ${object.apiVersion}. Its definition must come first.`);
      const response = await request(urlOf(object, kind, namespace), text, { force: change?.isForced });
      if (isKind(kind, definitions)) discoveries = DISCOVERIES;
      yield { message: `${title} ${response.status === 201 ? "created" : "configured"}`, warnings: warnings(response) };
    } catch (error) {
      yield { message: `${title} was not applied: ${(error as Error).message}`, hasFailed: true };
    }
  }
}
