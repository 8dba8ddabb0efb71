// Objects as YAML text, and back. Pure, except for the two functions that read responses.
import { Document, type Tags, parseAllDocuments, parseDocument, visit } from "yaml";
import { type Json, send } from "./api";

/** Kubernetes reads YAML 1.1, in which `0644` is octal and `on` is true. But it leaves dates, `12:30`, `.` and `e5` text. */
function asKubernetes(tags: Tags): Tags {
  return tags.flatMap((tag): Tags => {
    if (typeof tag === "string" || tag.collection || !tag.test) return [tag];
    if (tag.format === "TIME" || tag.tag.endsWith(":timestamp")) return [];
    return [tag.tag.endsWith(":float") ? { ...tag, test: new RegExp(`(?=[-+]?\\.?\\d)${tag.test.source}`) } : tag];
  });
}

const DIALECT = { version: "1.1", customTags: asKubernetes, intAsBigInt: true } as const;

/** The strings that the library would otherwise write in a form that it reads differently: the merge key, and leading white space. */
const NEEDS_QUOTES = /^<<$|^\s/;

export const isMap = (value: unknown): value is Json => typeof value === "object" && value !== null && !Array.isArray(value);

/** The value of a document. An integer stays a `bigint` only if a `number` would change it. Throws at a syntax error. */
export function valueOf(document: Document): unknown {
  const [error] = document.errors;
  if (error) throw new Error(error.message.split("\n")[0].replace(/:$/, ""));
  return document.toJS({ reviver: (_, value) => (typeof value === "bigint" && Number.isSafeInteger(Number(value)) ? Number(value) : value) });
}

export const readDocument = (text: string) => parseDocument(text, DIALECT);

export const readDocuments = (text: string) => parseAllDocuments(text, DIALECT);

/** The text has kubectl's layout, and quotes each string that any version of YAML would read as something else. */
export function toYaml(value: unknown): string {
  const withoutMerge = (tags: Tags) => tags.filter((tag) => typeof tag === "string" || !tag.tag.endsWith(":merge"));
  const document = new Document(value, { version: "1.1", compat: "core", customTags: withoutMerge, merge: false, sortMapEntries: true, aliasDuplicateObjects: false });
  visit(document, { Scalar: (_, scalar) => void (NEEDS_QUOTES.test(String(scalar.value)) && (scalar.type = "QUOTE_DOUBLE")) });
  return document.toString({ indentSeq: false, lineWidth: 0, doubleQuotedMinMultiLineLength: Infinity });
}

/** JSON with sorted keys, so that equal values have equal texts. `JSON.stringify` refuses a `bigint`. */
export function toJson(value: unknown): string {
  if (Array.isArray(value)) return `[${value.map(toJson)}]`;
  if (!isMap(value)) return typeof value === "bigint" ? String(value) : JSON.stringify(value);
  const keys = Object.keys(value).filter((key) => value[key] !== undefined);
  return `{${keys.sort().map((key) => `${JSON.stringify(key)}:${toJson(value[key])}`)}}`;
}

export const isEqual = (one: unknown, other: unknown) => toJson(one) === toJson(other);

/** An object as the API has stored it, without `managedFields`, which the API keeps, and with its `resourceVersion` apart. */
export type Stored = { object: Json; resourceVersion: string };

/** `JSON.parse` would round integers of 64 bits, and saving the object would then change them. */
export async function readStored(response: Response): Promise<Stored> {
  const object = valueOf(parseDocument(await response.text(), { schema: "json", intAsBigInt: true })) as Json;
  const { managedFields, resourceVersion, ...metadata } = object.metadata;
  return { object: { ...object, metadata }, resourceVersion };
}

export const loadStored = async (path: string, signal?: AbortSignal) => readStored(await send(path, { signal }));

/** Removes the field that the API changes with each change of the spec. */
export const withoutGeneration = (object: Json): Json => ({ ...object, metadata: { ...object.metadata, generation: undefined } });

/** Removes what controllers and the API write. */
export const withoutStatus = (object: Json): Json => ({ ...withoutGeneration(object), status: undefined });
