// The releases of the cluster: which version runs, which update is under way, and which ones failed and why.
import type { Json } from "./api";
import { releases } from "./kinds";
import { Card, address } from "./parts";
import { Readiness, useVerdicts } from "./readiness";
import { Rollout } from "./rollout";

/** The number of failures that are shown for a release, until an update succeeds. */
const FAILURES = 3;

/** The status's message, unless it only repeats the latest failure, which is shown by itself. */
export function ownMessage({ message = "", failed = [], lastUpdateFailed, phase }: Json): string {
  return phase === "RolledBack" && lastUpdateFailed && failed[0] && message.endsWith(failed[0].message) ? "" : message;
}

/** A card for the overview; nothing if there are no releases, or the user may not list them. */
export function Releases({ items }: { items?: Json[] }) {
  const verdicts = useVerdicts({ kind: releases, namespace: "" }, items?.length ? items : undefined);
  if (!items?.length) return null;
  return (
    <Card title="Releases">
      {items.map(({ metadata, status = {} }) => (
        <div key={metadata.uid} class="text-sm break-words">
          <div class="flex flex-wrap items-center gap-2">
            <a class="link link-hover text-base font-medium break-all" href={address.object(releases, "", metadata.name)}>
              {metadata.name}
            </a>
            <Readiness verdict={verdicts?.of({ metadata })} text={status.phase ?? "Pending"} />
            {status.current && <span>running {status.current.version}</span>}
            {status.probation && (
              <span class="badge badge-sm badge-ghost" title="It is rolled back if it breaks now.">
                on probation
              </span>
            )}
            {status.next && <span>next {status.next.version}</span>}
          </div>
          <div class="opacity-80">{ownMessage(status)}</div>
          <Rollout status={status} />
          {(status.lastUpdateFailed ? (status.failed ?? []) : []).slice(0, FAILURES).map((failure: Json) => (
            <div key={failure.time} class="text-error">
              {failure.version} failed on {new Date(failure.time).toLocaleString()}: {failure.message}
            </div>
          ))}
        </div>
      ))}
    </Card>
  );
}
