// Links to Services and Ingresses. They never lead through the API's proxy: an application's page would then have
// this page's origin, and could read the token.
import { type Json, type Kind, get, hasCode, path, query } from "./api";
import { type Entrances, ingressEndpoints, serviceEndpoints } from "./endpoints";
import { usePoll, useWatch } from "./hooks";
import { ingressClasses, ingresses, isKind, nodes, services } from "./kinds";
import { Card, ObjectLink } from "./parts";

/** The number of nodes among which a ready one is searched. */
const CANDIDATES = 10;
/** A node opens its ports only when there is an Ingress, so they are read again after this many milliseconds. */
const PORTS_INTERVAL = 15_000;

export const hasLinks = (kind: Kind) => isKind(kind, services, ingresses);

/** The first objects of a kind; none if the user may not list them. */
async function listFirst(kind: Kind, signal: AbortSignal): Promise<Json[]> {
  const { items }: Json = await get(path(kind) + query({ limit: CANDIDATES }), signal).catch((error) => (hasCode(error, 403) ? {} : Promise.reject(error)));
  return items ?? [];
}

async function findEntrances(kind: Kind, signal: AbortSignal): Promise<Entrances> {
  const isReady = ({ status }: Json) => status?.conditions?.some(({ type, status }: Json) => type === "Ready" && status === "True");
  const ready = (await listFirst(nodes, signal)).filter(isReady);
  const addresses: Json[] = ready.flatMap(({ status }: Json) => status.addresses ?? []);
  const ofType = (wanted: string) => addresses.find(({ type }) => type === wanted)?.address;
  const nodeAddress = ofType("ExternalIP") ?? ofType("InternalIP") ?? location.hostname.replace(/[[\]]/g, "");
  return { nodeAddress, nodes: ready, classes: isKind(kind, ingresses) ? await listFirst(ingressClasses, signal) : [] };
}

/** What the links of a kind's objects need; nothing for a kind without links, or while it is being loaded. */
export function useEntrances(kind: Kind): Entrances | undefined {
  const interval = () => (isKind(kind, ingresses) ? PORTS_INTERVAL : Infinity);
  return usePoll({ key: hasLinks(kind) ? kind.plural : "", load: (signal) => findEntrances(kind, signal), interval }).value;
}

export function Links({ kind, object, entrances, limit }: { kind: Kind; object: Json; entrances?: Entrances; limit?: number }) {
  if (!entrances) return null;
  const endpoints = isKind(kind, services) ? serviceEndpoints(object, entrances.nodeAddress) : ingressEndpoints(object, entrances);
  return (
    <>
      {endpoints.slice(0, limit).map(({ text, url, note }, at) => (
        <div key={at} class="text-sm font-normal wrap-anywhere sm:min-w-64">
          {url ? (
            <a class="link link-primary" href={url} target="_blank" rel="noopener noreferrer">
              {text}
            </a>
          ) : (
            text
          )}{" "}
          <span class="opacity-70">{note}</span>
        </div>
      ))}
      {limit && endpoints.length > limit && <div class="text-sm opacity-70">and {endpoints.length - limit} more</div>}
    </>
  );
}

/** A card with the Services that select a workload's pods; nothing if there are none, or the user may not list them. */
export function WorkloadLinks({ workload: { metadata, spec } }: { workload: Json }) {
  const { items = [] } = useWatch({ kind: services, namespace: metadata.namespace });
  const entrances = useEntrances(services);
  const labels = spec.template.metadata?.labels ?? {};
  const selects = (selector: [string, unknown][]) => selector.length > 0 && selector.every(([key, value]) => labels[key] === value);
  const selecting = items.filter((service) => selects(Object.entries(service.spec.selector ?? {})));
  if (!selecting.length) return null;
  return (
    <Card title="Services">
      {selecting.map((service) => (
        <div key={service.metadata.uid} class="text-sm">
          <ObjectLink kind={services} namespace={metadata.namespace} name={service.metadata.name} />
          <Links kind={services} object={service} entrances={entrances} />
        </div>
      ))}
    </Card>
  );
}
