// Whether objects are ready. The program that serves this page decides that; the page only shows its verdicts.
import { type Json, type Kind, get } from "./api";

export type Verdict = { namespace: string; name: string; state: "Ready" | "InProgress" | "Failed"; cause?: string };

/** Core kinds without a status, whose objects may be many or large. */
const PASSIVE = ["configmaps", "secrets", "events"];

/** The verdicts about the objects of a kind. */
export class Verdicts {
  private readonly byName: Map<string, Verdict>;

  constructor(
    readonly all: Verdict[] = [],
    /** False if they could not be read. */
    readonly known = true,
  ) {
    this.byName = new Map(all.map((verdict) => [`${verdict.namespace}/${verdict.name}`, verdict]));
  }

  /** Nothing for an object that is newer than the verdicts. */
  of({ metadata }: Json): Verdict | undefined {
    return this.byName.get(`${metadata.namespace ?? ""}/${metadata.name}`);
  }
}

/** The verdicts about the objects that the selectors select; none if they cannot be read. */
export async function verdicts(
  kind: Kind,
  namespace: string,
  signal: AbortSignal,
  selectors: { labelSelector?: string; fieldSelector?: string } = {},
): Promise<Verdicts> {
  if (!kind.group && PASSIVE.includes(kind.plural)) return new Verdicts();
  const within = kind.namespaced && namespace ? `/${encodeURIComponent(namespace)}` : "";
  const query = Object.entries(selectors).flatMap(([name, value]) => (value ? [`${name}=${encodeURIComponent(value)}`] : []));
  const address = `/ui/readiness/${kind.group || "core"}/${kind.version}/${kind.plural}${within}?${query.join("&")}`;
  const found = await get(address, signal).catch(() => undefined);
  return new Verdicts(found?.items, found !== undefined);
}

const LOOKS = {
  Ready: ["badge-success", "Ready"],
  InProgress: ["badge-warning", "Not ready"],
  Failed: ["badge-error", "Failed"],
};

/** A badge in the verdict's colour, with the verdict's name or another text, such as a phase. */
export function Readiness({ verdict, text }: { verdict?: Verdict; text?: string }) {
  const [colour, name] = verdict ? LOOKS[verdict.state] : ["badge-ghost", ""];
  if (!text && !name) return null;
  return (
    <span class={`badge badge-sm whitespace-nowrap ${colour}`} title={verdict?.cause}>
      {text ?? name}
    </span>
  );
}
