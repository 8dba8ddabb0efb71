// The list of problems. The server makes it; the page only shows it.
import { type Json, type Kind, get, query } from "./api";
import { age } from "./figures";
import { usePoll } from "./hooks";
import { findKind } from "./kinds";
import { Card, Problem, address } from "./parts";

const INTERVAL = 10_000;
/** The largest number of problems that are shown. */
const LIMIT = 50;
const BADGES: Record<string, string> = { Failed: "badge-error", NotReady: "badge-warning", Warning: "badge-info" };

/** A card for the overview; nothing while all is well. A change of `trigger` loads the list at once. */
export function Problems({ all, namespace, trigger }: { all: Kind[]; namespace: string; trigger: unknown }) {
  const url = `/sampan/v1/problems${query({ namespace })}`;
  const { value, error } = usePoll<Json>({ key: url, load: (signal) => get(url, signal), interval: () => INTERVAL, trigger });
  const items: Json[] = value?.items ?? [];
  if (!items.length && !error) return null;
  return (
    <Card title="Problems">
      <Problem error={error} />
      {items.slice(0, LIMIT).map((problem, position) => (
        <Entry key={position} all={all} problem={problem} />
      ))}
      {items.length > LIMIT && <div class="text-sm opacity-70">and {items.length - LIMIT} more</div>}
    </Card>
  );
}

/** The same for a site's page, from its status. */
export function SiteProblems({ all, site }: { all: Kind[]; site: Json }) {
  const items: Json[] = site.status?.problems ?? [];
  if (!items.length) return null;
  return (
    <Card title="Problems">
      {items.map((problem, position) => (
        <Entry key={position} all={all} problem={problem} />
      ))}
    </Card>
  );
}

function Entry({ all, problem }: { all: Kind[]; problem: Json }) {
  const { severity, reason, object, site, since, message, cure } = problem;
  const kind = object.apiVersion ? findKind(all, object) : undefined;
  const place = [object.namespace, site && `site ${site}`, since && `for ${age(since)}`];
  return (
    <div>
      <div class="flex flex-wrap items-center gap-2">
        <a class="link link-hover font-medium break-all" href={kind && address.object(kind, object.namespace ?? "", object.name)}>
          {object.kind} {object.name}
        </a>
        <span class={`badge badge-sm ${BADGES[severity] ?? ""}`} title={severity}>
          {reason}
        </span>
        <span class="text-sm opacity-70">{place.filter(Boolean).join(", ")}</span>
      </div>
      <div class="text-sm wrap-anywhere">{message}</div>
      <div class="text-sm wrap-anywhere opacity-70">{cure}</div>
    </div>
  );
}
