// Objects that no manifest names any more, and that were kept instead of deleted.
import type { Json, Kind } from "./api";
import { useWatches } from "./hooks";
import { groupOf, objectKey } from "./kinds";
import { Card, address } from "./parts";

const LABEL = "sampan.dev/kept";
const REASON = "sampan.dev/kept-reason";
/** The kinds that hold data. The overview searches these, and those of which a Release has kept an object. */
const SEARCHED = ["/PersistentVolumeClaim", "/PersistentVolume", "/Namespace", "apiextensions.k8s.io/CustomResourceDefinition", "apps/StatefulSet"];
/** The largest number of objects of one kind that the overview shows. */
const LIMIT = 50;

const isKept = (object: Json) => object.metadata?.labels?.[LABEL] === "true";

/** The badge and the reason of a kept object; nothing for another. */
export function Kept({ object }: { object: Json }) {
  if (!isKept(object)) return null;
  return (
    <div class="text-sm font-normal break-words">
      <span class="badge badge-sm badge-info">Kept</span> <span class="opacity-70">{object.metadata.annotations?.[REASON]}</span>
    </div>
  );
}

/** A card for the overview; nothing if no object is kept. */
export function KeptObjects({ all, namespace, releases = [] }: { all: Kind[]; namespace: string; releases?: Json[] }) {
  const named: Json[] = releases.flatMap(({ metadata, status }) => (status?.kept ?? []).map((entry: Json) => ({ ...entry, release: metadata.name })));
  const entriesOf = ({ group, kind }: Kind) => named.filter((entry) => entry.kind === kind && groupOf(entry.apiVersion) === group);
  const kinds = all.filter((kind) => SEARCHED.includes(`${kind.group}/${kind.kind}`) || entriesOf(kind).length > 0);
  const snapshots = useWatches(kinds.map((kind) => ({ kind, namespace, labelSelector: `${LABEL}=true` })));
  const kept = kinds.flatMap((kind, at) => {
    const { items, error } = snapshots[at];
    const entries = entriesOf(kind).filter((entry) => !namespace || !entry.namespace || entry.namespace === namespace);
    // A user who may not list the kind still sees what the Releases name.
    const objects: Json[] = items ?? (error ? entries.map((entry) => ({ metadata: { ...entry, labels: { [LABEL]: "true" } } })) : []);
    const releaseOf = (object: Json) => entries.find((metadata) => objectKey({ metadata }) === objectKey(object))?.release;
    return objects.slice(0, LIMIT).map((object) => ({ kind, object, release: releaseOf(object) }));
  });
  if (!kept.length) return null;
  return (
    <Card title="Kept objects">
      {kept.map(({ kind, object, release }) => {
        const { namespace = "", name } = object.metadata;
        const link = address.object(kind, namespace, name);
        return (
          <div key={link}>
            <div class="flex flex-wrap items-center gap-2">
              <a class="link link-hover font-medium break-all" href={link}>
                {kind.kind} {name}
              </a>
              <span class="text-sm opacity-70">{[namespace, release && `release ${release}`].filter(Boolean).join(", ")}</span>
            </div>
            <Kept object={object} />
          </div>
        );
      })}
    </Card>
  );
}
