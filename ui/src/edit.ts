// Saves an edited object without losing the changes that others have made since it was loaded.
import { type Json, MANAGER, type ObjectRef, objectPath, query, send, warnings } from "./api";
import { isEqual, isMap, loadStored, readDocument, readStored, toJson, toYaml, valueOf, withoutGeneration, withoutStatus } from "./manifest";
import { type Conflict, merge } from "./merge";
import { retryOnConflict } from "./retry";
import { SecretText, keepAsTyped } from "./secret-text";

/** Converts between an object and the text that the user sees of it. */
export class ObjectText {
  private readonly secret?: SecretText;

  constructor(isSecret: boolean) {
    this.secret = isSecret ? new SecretText() : undefined;
  }

  write(object: Json, isMasked: boolean): string {
    return toYaml(this.secret?.show(object, isMasked) ?? object);
  }

  /** Throws if the text is no object. */
  read(text: string): Json {
    const document = readDocument(text);
    if (this.secret && !document.errors.length) keepAsTyped(document, text);
    const object = valueOf(document);
    if (!isMap(object) || !isMap(object.metadata)) throw new Error("The text must be one object, with its metadata.");
    return this.secret?.read(object) ?? object;
  }
}

/** The user's object, and the stored one from which it was made. */
export type Edit = { base: Json; mine: Json };

/** In each outcome, `current` is the object that was stored at that time. */
export type Outcome =
  /** Someone else has changed the same fields. */
  | { type: "conflict"; edit: Edit; current: Json; conflicts: Conflict[] }
  /** A dry run has accepted the edit, and would store `result`. */
  | { type: "review"; edit: Edit; current: Json; result: Json; warnings: string[] }
  | { type: "saved"; result: Json; warnings: string[] };

/** The part of an object that an update can change. */
export function editable({ kind }: ObjectRef, object: Json): Json {
  return kind.subresources.includes("status") ? withoutStatus(object) : withoutGeneration(object);
}

/** The edit as one of a newer object. */
export function rebase(target: ObjectRef, { base, mine }: Edit, current: Json, keepsTheirs?: string[]) {
  const { merged, conflicts } = merge(editable(target, base), editable(target, mine), editable(target, current), keepsTheirs);
  return { edit: { base: current, mine: merged }, conflicts };
}

/**
 * Merges the edit with the stored object, and sends it. It is saved only if the stored object still is `reviewed`,
 * against which the user has seen the diff; otherwise the request is a dry run.
 */
export function submit(target: ObjectRef, edit: Edit, reviewed?: Json): Promise<Outcome> {
  return retryOnConflict(async () => {
    const { object: current, resourceVersion } = await loadStored(objectPath(target));
    const { edit: { mine }, conflicts } = rebase(target, edit, current);
    if (conflicts.length) return { type: "conflict", edit, current, conflicts };
    const saves = reviewed !== undefined && isEqual(editable(target, reviewed), editable(target, current));
    const url = objectPath(target) + query({ ...MANAGER, fieldValidation: "Strict", dryRun: !saves && "All" });
    const body = toJson({ ...mine, metadata: { ...mine.metadata, resourceVersion } });
    const response = await send(url, { method: "PUT", type: "application/json", body });
    const accepted = { result: (await readStored(response)).object, warnings: warnings(response) };
    return saves ? { type: "saved", ...accepted } : { type: "review", edit, current, ...accepted };
  });
}
