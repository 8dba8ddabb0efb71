// Whether objects are ready. The program that serves this page decides that; the page only shows its verdicts.
import { type Json, get, query, selectFields } from "./api";
import { usePoll } from "./hooks";
import { ROLLOUT_KINDS, isKind, replicaSets } from "./kinds";
import type { Source } from "./reflector";

/** `cause` says why an object is not ready. `problem` is what the programs of a ready pod report. */
export type Verdict = { namespace: string; name: string; state: "Ready" | "InProgress" | "Failed"; cause?: string; problem?: string };

/** Core kinds without a status, whose objects may be many or large. */
const PASSIVE = ["configmaps", "secrets", "events"];
/** The cause of a workload that is not ready comes from its pods, and changes without an event of the workload. */
const CAUSE_INTERVAL = 10_000;
/** Nor has a ready workload an event when one of its pods reports invalid settings. */
const WORKLOAD_INTERVAL = 30_000;

/** The verdicts about the objects of a kind. */
export class Verdicts {
  private readonly byName: Map<string, Verdict>;

  constructor(readonly all: Verdict[]) {
    this.byName = new Map(all.map((verdict) => [`${verdict.namespace}/${verdict.name}`, verdict]));
  }

  /** Nothing for an object that is newer than the verdicts. */
  of({ metadata }: Json): Verdict | undefined {
    return this.byName.get(`${metadata.namespace ?? ""}/${metadata.name}`);
  }
}

/** The verdicts about a source's objects, requested again when its watched `items` change; nothing while unknown. */
export function useVerdicts(source: Source, items: unknown): Verdicts | undefined {
  const { kind, namespace, name, labelSelector, fieldSelector } = source;
  const within = kind.namespaced && namespace ? `/${encodeURIComponent(namespace)}` : "";
  const selectors = query({ labelSelector, fieldSelector: name ? selectFields({ "metadata.name": name }) : fieldSelector });
  const url = `/ui/readiness/${kind.group || "core"}/${kind.version}/${kind.plural}${within}${selectors}`;
  const isPassive = !kind.group && PASSIVE.includes(kind.plural);
  const readyInterval = isKind(kind, ...ROLLOUT_KINDS, replicaSets) ? WORKLOAD_INTERVAL : Infinity;
  return usePoll({
    key: items && !isPassive ? url : "",
    load: async (signal) => new Verdicts((await get(url, signal)).items),
    interval: ({ all }) => (kind.group && all.some(({ cause }) => cause) ? CAUSE_INTERVAL : readyInterval),
    trigger: items,
  }).value;
}

const BADGES = {
  Ready: ["badge-success", "Ready"],
  InProgress: ["badge-warning", "Not ready"],
  Failed: ["badge-error", "Failed"],
  Problem: ["badge-warning", "Problem"],
};

/** What is wrong with an object, if anything is. */
export function explanation(verdict?: Verdict): string | undefined {
  return verdict?.cause ?? verdict?.problem;
}

/** A badge in the verdict's colour, with the verdict's name or another text, such as a phase. */
export function Readiness({ verdict, text }: { verdict?: Verdict; text?: string }) {
  const [colour, name] = verdict ? BADGES[verdict.problem ? "Problem" : verdict.state] : ["badge-ghost", ""];
  if (!text && !name) return null;
  return (
    <span class={`badge badge-sm whitespace-nowrap ${colour}`} title={explanation(verdict)}>
      {text ?? name}
    </span>
  );
}
