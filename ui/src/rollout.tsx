// The progress of a Release or a Plan that goes to many sites in waves.
import type { Json } from "./api";
import { rolloutParts } from "./site-table";

/** The number of failed sites that are named. */
const FAILURES = 5;
const COLOURS: Record<string, string> = {
  updated: "bg-success", updating: "bg-info", failed: "bg-error", waiting: "bg-base-300", held: "bg-warning", offline: "bg-neutral",
};

function SiteCounts({ counts }: { counts: Json }) {
  const parts = rolloutParts(counts);
  return (
    <>
      <div role="img" aria-label={`${counts.updated ?? 0} of ${counts.total} sites are updated`} class="my-1 flex h-3 overflow-hidden rounded">
        {parts.map(([name, count]) => (
          <div key={name} class={`min-w-1 ${COLOURS[name]}`} style={{ flexGrow: count }} />
        ))}
      </div>
      <div class="flex flex-wrap gap-x-4">
        {parts.map(([name, count]) => (
          <span key={name}>
            <span class={`inline-block size-2 rounded-full ${COLOURS[name]}`} /> {count} {name}
          </span>
        ))}
      </div>
    </>
  );
}

function Waves({ waves }: { waves: Json }) {
  const failures = Object.entries<string>(waves.failed ?? {});
  return (
    <>
      <div class="my-1 flex flex-wrap gap-1">
        {(waves.begun ?? []).map(({ members = [], succeeded = 0, failed = 0 }: Json, at: number) => (
          <span key={at} class={`badge badge-sm ${failed ? "badge-error" : "badge-ghost"}`}>
            {`wave ${at + 1} of ${waves.total}: ${succeeded} of ${members.length} updated${failed ? `, ${failed} failed` : ""}`}
          </span>
        ))}
      </div>
      {failures.slice(0, FAILURES).map(([site, why]) => (
        <div key={site} class="text-error">
          {site}: {why}
        </div>
      ))}
      {failures.length > FAILURES && <div class="text-error">and {failures.length - FAILURES} more</div>}
    </>
  );
}

/** Nothing for a status without sites and waves. */
export function Rollout({ status }: { status: Json }) {
  const [counts, waves] = [status.rollout?.sites, status.rollout?.waves ?? status.waves];
  return (
    <>
      {counts?.total > 0 && <SiteCounts counts={counts} />}
      {waves && <Waves waves={waves} />}
    </>
  );
}
