// Objects that no manifest names any more, and that were kept instead of deleted.
import { type Json, type Kind, get, path, table } from "./api";
import { Card, address, useCurrent } from "./parts";
import { releases } from "./releases";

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

type Found = { kind: Kind; object: Json; release?: string };

async function find(all: Kind[], namespace: string, signal: AbortSignal): Promise<Found[]> {
  const listed: Json[] = (await get(path(releases), signal).catch(() => ({}) as Json)).items ?? [];
  const named: Json[] = listed.flatMap(({ metadata, status }) => (status?.kept ?? []).map((entry: Json) => ({ ...entry, release: metadata.name })));
  const groupKind = ({ apiVersion, kind }: Json) => `${apiVersion.includes("/") ? apiVersion.split("/")[0] : ""}/${kind}`;
  const wanted = new Set([...SEARCHED, ...named.map(groupKind)]);
  const search = async (kind: Kind): Promise<Found[]> => {
    const entries = named.filter((entry) => groupKind(entry) === `${kind.group}/${kind.kind}`);
    const query = `?limit=${LIMIT}&labelSelector=${encodeURIComponent(`${LABEL}=true`)}`;
    const objects = await table(path(kind, namespace) + query, signal).then(
      ({ rows }) => rows.map((row) => row.object),
      // A user who may not list the kind still sees what the Releases tell.
      () =>
        entries
          .filter((entry) => !namespace || !entry.namespace || entry.namespace === namespace)
          .map((entry): Json => ({ metadata: { namespace: entry.namespace, name: entry.name, labels: { [LABEL]: "true" } } })),
    );
    const releaseOf = ({ metadata }: Json) =>
      entries.find((entry) => entry.name === metadata.name && (entry.namespace ?? "") === (metadata.namespace ?? ""))?.release;
    return objects.map((object) => ({ kind, object, release: releaseOf(object) }));
  };
  return (await Promise.all(all.filter((kind) => wanted.has(`${kind.group}/${kind.kind}`)).map(search))).flat();
}

/** A card for the overview; nothing if no object is kept. */
export function KeptObjects({ all, namespace }: { all: Kind[]; namespace: string }) {
  const { value } = useCurrent((signal) => find(all, namespace, signal), [namespace], 10_000);
  if (!value?.length) return null;
  return (
    <Card title="Kept objects">
      {value.map(({ kind, object, release }) => {
        const { namespace = "", name } = object.metadata;
        const link = address.object(kind, namespace, name);
        return (
          <div key={link}>
            <div class="flex flex-wrap items-center gap-2">
              <a class="link link-hover font-medium break-all" href={link}>
                {kind.kind} {name}
              </a>
              <span class="text-sm opacity-60">{[namespace, release && `release ${release}`].filter(Boolean).join(", ")}</span>
            </div>
            <Kept object={object} />
          </div>
        );
      })}
    </Card>
  );
}
