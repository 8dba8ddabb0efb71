// A Secret as people read and edit it: its values are text under `stringData`, or numbered masks. Pure.
import { type Document, isMap as isMapNode, isNode, isScalar } from "yaml";
import type { Json } from "./api";
import { isMap } from "./manifest";

const DOTS = "••••••";
const MASK = new RegExp(`^${DOTS} \\((\\d+)\\)$`);
/** Matches what is left of a mask after any single edit. */
const PART_OF_MASK = /••|• ?\(\d/;
/** The annotations in which kubectl and kapp keep a copy of the manifest. */
const COPIES = ["kubectl.kubernetes.io/last-applied-configuration", "kapp.k14s.io/original"];

const encode = (text: string) => btoa(Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join(""));

const decode = (base64: string) => new TextDecoder("utf-8", { ignoreBOM: true }).decode(Uint8Array.from(atob(base64), (byte) => byte.charCodeAt(0)));

/** The text of a value; nothing if editing it as text could change its bytes. */
function textOf(base64: string): string | undefined {
  try {
    const text = decode(base64);
    return encode(text) === base64 && !PART_OF_MASK.test(text) ? text : undefined;
  } catch {
    // The user has written this value under `data`, and the API will say what is wrong with it.
    return undefined;
  }
}

const entriesOf = (map: unknown): [string, string][] => Object.entries(isMap(map) ? map : {}).map(([key, value]) => [key, String(value ?? "")]);

const mapOf = (entries: string[][]) => (entries.length ? Object.fromEntries(entries) : undefined);

function changeCopies(secret: Json, change: (key: string, value: string) => string): Json {
  const copies = entriesOf(secret.metadata?.annotations).filter(([key]) => COPIES.includes(key));
  if (!copies.length) return secret;
  const annotations = { ...secret.metadata.annotations, ...mapOf(copies.map(([key, value]) => [key, change(key, value)])) };
  return { ...secret, metadata: { ...secret.metadata, annotations } };
}

/** Throws if a value that is about to be sent has a mask, or a part of one. */
export function refuseMask(key: string, value: string) {
  if (PART_OF_MASK.test(value)) throw new Error(`${key} has a mask (${DOTS}) whose value is not known there. Replace the whole mask by a value.`);
}

/** Makes each key and value of `stringData` the text that was typed: YAML would read the PIN `0123` as 83, and `#1` as a comment. */
export function keepAsTyped(document: Document, text: string) {
  const values = document.get("stringData");
  for (const { key, value } of isMapNode(values) ? values.items : []) {
    const line = isNode(key) ? text.slice(key.range?.[1]).split("\n", 1)[0] : "";
    const isPlain = isScalar(value) && value.type === "PLAIN";
    if (!isScalar(value) || value.tag || value.anchor || (isPlain && /\s#/.test(line))) {
      throw new Error(`YAML does not read the value of ${key} as plain text. Put it in single quotes.`);
    }
    if (isPlain) value.value = value.source;
    if (isScalar(key) && key.type === "PLAIN") key.value = key.source;
  }
}

/** The masks of one Secret. A key's value always gets the same number, so the diff of masked texts shows which values change. */
export class SecretText {
  /** Each value is in base64. */
  private readonly hidden: { key: string; value: string }[] = [];

  /** The Secret as it is shown. Only a value that is no text, and has no mask, stays under `data`. */
  show(secret: Json, isMasked: boolean): Json {
    const values = entriesOf(secret.data).map(([key, value]) => ({ key, value, text: isMasked && value ? this.mask(key, value) : textOf(value) }));
    const data = mapOf(values.flatMap(({ key, value, text }) => (text === undefined ? [[key, value]] : [])));
    const stringData = mapOf(values.flatMap(({ key, text }) => (text === undefined ? [] : [[key, text]])));
    return { ...(isMasked ? changeCopies(secret, (key, value) => this.mask(key, encode(value))) : secret), data, stringData };
  }

  /** The Secret as it is stored. */
  read({ data, stringData, ...secret }: Json): Json {
    if (![data, stringData].every((values) => isMap(values ?? {}))) throw new Error("data and stringData must each be a map of keys and values.");
    const values = [
      ...entriesOf(data).map(([key, value]) => [key, this.unmask(key, value) ?? value]),
      ...entriesOf(stringData).map(([key, value]) => [key, this.unmask(key, value) ?? encode(value)]),
    ];
    // A copy that is shown is JSON, whose values may look like masks.
    const revealed = changeCopies(secret, (key, value) => (value.startsWith("{") ? value : decode(this.unmask(key, value) ?? encode(value))));
    return { ...revealed, data: mapOf(values) };
  }

  private mask(key: string, value: string): string {
    const known = this.hidden.findIndex((entry) => entry.key === key && entry.value === value);
    return `${DOTS} (${known >= 0 ? known + 1 : this.hidden.push({ key, value })})`;
  }

  /** The value behind a mask; nothing for a text without one. */
  private unmask(key: string, text: string): string | undefined {
    const entry = this.hidden[Number(MASK.exec(text)?.[1]) - 1];
    if (entry) return entry.value;
    refuseMask(key, text);
    // Only the dots may have been replaced, and the masked diff would not show the rest.
    const left = this.hidden[Number(/\((\d+)\)$/.exec(text)?.[1]) - 1];
    if (left?.key === key && left.value !== encode(text)) throw new Error(`The value of ${key} ends with the number of its mask. Replace the whole mask.`);
    return undefined;
  }
}
