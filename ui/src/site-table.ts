// The columns, filters and rollout figures of the page of sites. Pure.
import type { Json } from "./api";
import { age } from "./figures";
import type { ListColumn } from "./table";

const statusOf = (site: Json): Json => site.status ?? {};

/** From the worst to the best, with their colours. */
const STATES = { Cloned: "badge-error", Offline: "badge-neutral", Partial: "badge-warning", Empty: "badge-ghost", Online: "badge-success" };
const HEALTHS = { Failed: "badge-error", NotReady: "badge-warning", Degraded: "badge-info", Unknown: "badge-ghost", Ready: "badge-success" };

function plain(name: string, field: string): ListColumn {
  return { name, text: (site) => statusOf(site)[field] ?? "" };
}

function ranked(name: string, field: string, colours: Record<string, string>): ListColumn {
  const column = plain(name, field);
  return { ...column, number: (site) => Object.keys(colours).indexOf(column.text(site)), badge: (site) => colours[column.text(site)] };
}

export const siteColumns: ListColumn[] = [
  { name: "Name", text: (site) => site.metadata.name },
  ranked("State", "state", STATES),
  // The longest absence comes first.
  { name: "Last seen", text: (site) => age(statusOf(site).lastSeen), number: (site) => Date.parse(statusOf(site).lastSeen) || undefined },
  ranked("Health", "health", HEALTHS),
  plain("Release", "release"),
  plain("Update", "update"),
  plain("Sampan", "version"),
  { ...plain("Month", "month"), number: (site) => statusOf(site).monthBytes ?? -1 },
];

/** The groups of sites that are counted, and that can be shown alone. */
export const GROUPS: Record<string, (status: Json) => boolean> = {
  All: () => true,
  Online: ({ state }) => ["Online", "Partial", "Cloned"].includes(state),
  Offline: ({ state }) => state === "Offline",
  "Not ready": ({ health }) => ["Failed", "NotReady"].includes(health),
  Degraded: ({ health }) => health === "Degraded",
  "Data cap": ({ dataCap }) => Boolean(dataCap),
  Cloned: ({ state }) => state === "Cloned",
};

export type Filter = { group: string; release: string; version: string };

/** A site may have several releases, and nodes of several versions. */
const valuesOf = (site: Json, field: string): string[] => statusOf(site)[field]?.split(" ") ?? [];

export const distinct = (sites: Json[], field: string) =>
  [...new Set(sites.flatMap((site) => valuesOf(site, field)))].sort((a, b) => a.localeCompare(b, "en", { numeric: true }));

export function matches(site: Json, { group, release, version }: Partial<Filter>): boolean {
  const has = (field: string, value?: string) => !value || valuesOf(site, field).includes(value);
  return (GROUPS[group ?? ""] ?? GROUPS.All)(statusOf(site)) && has("release", release) && has("version", version);
}

/** The sites of a Release by what has become of them, without empty parts. The rest wait for their wave. */
export function rolloutParts(counts: Json): [name: string, count: number][] {
  const parts = ["updated", "updating", "failed", "held", "offline"].map((name): [string, number] => [name, counts[name] ?? 0]);
  parts.splice(3, 0, ["waiting", (counts.total ?? 0) - parts.reduce((sum, [, count]) => sum + count, 0)]);
  return parts.filter(([, count]) => count > 0);
}
