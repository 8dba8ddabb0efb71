// Turns the API's table into the rows that a list shows: current ages, usage, search and order. Pure.
import type { Json } from "./api";
import { age, amount, bytes, cores, duration, parseDuration } from "./figures";
import { objectKey } from "./kinds";
import type { Column, Row } from "./reflector";
import type { Usage } from "./usage";

/** A column as it is shown. Rows are ordered by `number` where they have one, else by `text`. */
export type ListColumn = {
  name: string;
  text: (item: Json) => string;
  number?: (item: Json) => number | undefined;
  /** Shows the text as a badge with this class. */
  badge?: (item: Json) => string | undefined;
};
export type Order = { column: string; direction: "ascending" | "descending" };

const AGE_COLUMNS = ["Age", "Last Seen", "Last Schedule"];
const collator = new Intl.Collator("en", { numeric: true });

function apiColumn({ name, type }: Column, at: number, now: number): ListColumn {
  const cell = (item: Json) => String((item.row as Row).cells[at] ?? "");
  // The server writes an age when it sends the row, and sends no row because time has passed.
  const seconds = (item: Json, text: string) => {
    const sent = parseDuration(text);
    return sent === undefined ? undefined : sent + (now - (item.row as Row).receivedAt) / 1000;
  };
  const advance = (item: Json, text: string) => {
    const current = seconds(item, text);
    return current === undefined ? text : duration(current);
  };
  if (AGE_COLUMNS.includes(name) || type === "date") {
    const text = (item: Json) => (/^\d{4}-.*Z$/.test(cell(item)) ? age(cell(item)) : advance(item, cell(item)));
    const number = (item: Json) => (name === "Age" ? -Date.parse(item.metadata.creationTimestamp) : seconds(item, cell(item)));
    return { name, text, number };
  }
  if (name === "Restarts") return { name, text: (item) => cell(item).replace(/\w+(?= ago\))/, (since) => advance(item, since)) };
  if (name === "Duration") {
    const text = (item: Json) => ((item.row as Row).cells.includes("Running") ? advance(item, cell(item)) : cell(item));
    return { name, text, number: (item) => parseDuration(text(item)) };
  }
  return { name, text: cell, number: (item) => (/^-?\d+(\.\d+)?([mkMGTP]|[KMGTP]i)?$/.test(cell(item)) ? amount(cell(item)) : undefined) };
}

/** The columns of `kubectl get`. */
export function apiColumns(columns: Column[], now: number): ListColumn[] {
  return columns.flatMap((column, at) => (column.priority ? [] : [apiColumn(column, at, now)]));
}

export function usageColumns({ latest }: Usage): ListColumn[] {
  const column = (name: string, resource: "cpu" | "memory", format: (value: number) => string): ListColumn => {
    const value = (item: Json) => latest.get(objectKey(item))?.[resource];
    return { name, number: (item) => value(item) ?? -1, text: (item) => (latest.has(objectKey(item)) ? format(value(item) ?? 0) : "") };
  };
  return latest.size ? [column("CPU", "cpu", cores), column("Memory", "memory", bytes)] : [];
}

export const namespaceColumn: ListColumn = { name: "Namespace", text: (item) => item.metadata.namespace };

/** The items that contain each word in their name, namespace, labels, or a column, also one of `kubectl get -o wide`. */
export function search(items: Json[], text: string): Json[] {
  const words = text.toLowerCase().split(/\s+/).filter(Boolean);
  if (!words.length) return items;
  return items.filter(({ metadata, row }) => {
    const labels = Object.entries(metadata.labels ?? {}).map(([key, value]) => `${key}=${value}`);
    const content = [metadata.name, metadata.namespace, ...labels, ...row.cells].join("\n").toLowerCase();
    return words.every((word) => content.includes(word));
  });
}

/** Sorts by a column, with numbers before texts, and then by namespace and name. */
export function sort(items: Json[], columns: ListColumn[], order: Order): Json[] {
  const column = columns.find(({ name }) => name === order.column);
  const sign = order.direction === "ascending" ? 1 : -1;
  const keyed = items.map((item) => {
    const number = column?.number?.(item);
    return { item, key: objectKey(item), number: number ?? Number.MAX_VALUE, text: number === undefined ? (column?.text(item) ?? "") : "" };
  });
  keyed.sort((a, b) => sign * (a.number - b.number || collator.compare(a.text, b.text)) || collator.compare(a.key, b.key));
  return keyed.map(({ item }) => item);
}
