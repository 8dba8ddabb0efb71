// A PersistentVolumeClaim's size, usage and pods. The usage comes from the metrics of the node that has mounted it.
import { type Json, get, hasCode, path, send } from "./api";
import { amount, bytes } from "./figures";
import { usePoll, useWatch } from "./hooks";
import { isFinished, isMetered, nodes, persistentVolumes, pods } from "./kinds";
import { Bar, Card, type Fact, Facts, ObjectLink, State } from "./parts";
import { containersOf, podState } from "./pod";

/** The milliseconds between two measurements. A node measures a claim at most once a minute. */
const INTERVAL = 30_000;
const METERED_INTERVAL = 5 * 60_000;
/** The interval while the node has no figures for the claim yet. */
const FIRST_INTERVAL = 5000;

/** The names of a pod's volumes that are this claim. That of an ephemeral volume is named after the pod and the volume. */
function volumesOf(pod: Json, claim: string): string[] {
  const claimOf = ({ name, persistentVolumeClaim, ephemeral }: Json) => (ephemeral ? `${pod.metadata.name}-${name}` : persistentVolumeClaim?.claimName);
  return (pod.spec.volumes ?? []).filter((volume: Json) => claimOf(volume) === claim).map(({ name }: Json) => name);
}

/** A claim's sample of `kubelet_volume_stats_NAME_bytes` in Prometheus' text format. */
function sampleOf(metrics: string, name: string, { metadata }: Json): number | undefined {
  const labels = [`namespace="${metadata.namespace}"`, `persistentvolumeclaim="${metadata.name}"`];
  const isSample = (line: string) => line.startsWith(`kubelet_volume_stats_${name}_bytes{`) && labels.every((label) => line.includes(label));
  const line = metrics.split("\n").find(isSample);
  return line ? Number(line.slice(line.lastIndexOf("}") + 1)) : undefined;
}

async function measure(claim: Json, node: string, signal: AbortSignal) {
  const url = path(nodes, "", node);
  const metrics = await (await send(`${url}/proxy/metrics`, { accept: "text/plain", signal })).text();
  const [used, capacity, available] = ["used", "capacity", "available"].map((name) => sampleOf(metrics, name, claim));
  // A node that the user may not read is spared like a metered one.
  const isSpared = await get(url, signal).then(isMetered, () => true);
  const interval = isSpared ? METERED_INTERVAL : used === undefined ? FIRST_INTERVAL : INTERVAL;
  return { used, capacity, available, interval };
}

function ClaimUsage({ claim, node }: { claim: Json; node: string }) {
  const { value, error } = usePoll({ key: node, load: (signal) => measure(claim, node, signal), interval: ({ interval }) => interval });
  if (hasCode(error, 403)) return <>unknown: it needs the permission to get nodes/proxy</>;
  if (error) return <>{`unknown: ${error.message}`}</>;
  if (value?.used === undefined) return <>not measured yet</>;
  const { used, capacity = 0, available = 0 } = value;
  const text = `${bytes(used)} of ${bytes(capacity)}, ${used > capacity ? "more than its size" : `${bytes(available)} free`}`;
  return <Bar used={used} of={capacity} text={text} />;
}

function ClaimPod({ pod, claim }: { pod: Json; claim: string }) {
  const { namespace, name } = pod.metadata;
  const volumes = volumesOf(pod, claim);
  const mounts: Json[] = containersOf(pod).flatMap(({ volumeMounts = [] }) => volumeMounts);
  const paths = new Set(mounts.filter((mount) => volumes.includes(mount.name)).map(({ mountPath }) => mountPath));
  return (
    <>
      <ObjectLink kind={pods} namespace={namespace} name={name} /> <State text={podState(pod)} /> <span class="opacity-70">{[...paths].join(", ")}</span>
    </>
  );
}

export function ClaimStorage({ claim }: { claim: Json }) {
  const { metadata, spec = {}, status = {} } = claim;
  const { items, error } = useWatch({ kind: pods, namespace: metadata.namespace });
  const users = items?.filter((pod) => volumesOf(pod, metadata.name).length > 0);
  const node: string | undefined = users?.find((pod) => pod.spec.nodeName && !isFinished(pod))?.spec.nodeName;
  const requested = spec.resources?.requests?.storage;
  const size = status.capacity?.storage;
  const unknown = error && `unknown: ${error.message}`;
  const facts: Fact[] = [
    ["Size", [size, amount(requested) > amount(size) && `${requested} requested`].filter(Boolean).join(", ")],
    ["Usage", node ? <ClaimUsage claim={claim} node={node} /> : users && "measured only while a pod uses the claim"],
    ["Pods", users?.length ? users.map((pod) => <ClaimPod pod={pod} claim={metadata.name} />) : users ? "none" : unknown],
    ["Node", node && <ObjectLink kind={nodes} namespace="" name={node} />],
    ["Class", spec.storageClassName],
    ["Access", spec.accessModes?.join(", ")],
    ["Volume", spec.volumeName && <ObjectLink kind={persistentVolumes} namespace="" name={spec.volumeName} />],
  ];
  return (
    <Card title="Storage">
      <Facts facts={facts} />
    </Card>
  );
}
