// The overview of the cluster: its nodes with their usage, and the pods with their states.
import { type Json, type Kind, get, path, pods } from "./api";
import { amount, bytes, cores } from "./figures";
import { KeptObjects } from "./kept";
import { usage } from "./list";
import { Bar, Card, Loading, Problem, address, useCurrent } from "./parts";
import { Readiness, verdicts } from "./readiness";
import { Releases } from "./releases";

const nodes: Kind = { ...pods, plural: "nodes", kind: "Node", namespaced: false };
/** The workloads that are listed if they are not ready: one may have no pod that could show it. */
const workloads: Kind[] = ["Deployment", "StatefulSet", "DaemonSet"].map((kind) => ({ ...pods, group: "apps", plural: `${kind.toLowerCase()}s`, kind }));
/** The largest number of workloads and pods that are listed as not ready. */
const LIMIT = 20;

/** The traffic of each node's link, which the server that renews its lease records there. */
function traffic(leases: Json[]): Map<string, string> {
  const found = new Map<string, string>();
  for (const { metadata } of leases) {
    const [sent, received] = ["sent", "received"].map((direction) => metadata.annotations?.[`sampan.dev/link-${direction}-bytes`]);
    if (sent && received) found.set(metadata.name, `${bytes(Number(sent))} sent, ${bytes(Number(received))} received`);
  }
  return found;
}

export function Overview({ all, namespace }: { all: Kind[]; namespace: string }) {
  const { value, error } = useCurrent(
    async (signal) => {
      const optional = (promise: Promise<Json>) => promise.catch(() => ({ items: [] }) as Json);
      const [machines, running, warnings, used, leases, judged] = await Promise.all([
        // Users with permissions for only one namespace cannot list nodes.
        optional(get(path(nodes), signal)),
        get(path(pods, namespace), signal),
        optional(get(`${path({ ...pods, plural: "events" }, namespace)}?fieldSelector=type%3DWarning&limit=500`, signal)),
        usage(nodes, "", signal),
        optional(get("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases", signal)),
        Promise.all([nodes, pods, ...workloads].map(async (kind) => ({ kind, found: await verdicts(kind, namespace, signal) }))),
      ]);
      return { machines: machines.items as Json[], pods: running.items as Json[], warnings: warnings.items as Json[], used, traffic: traffic(leases.items), judged };
    },
    [namespace],
  );
  if (!value) return error ? <Problem error={error} /> : <Loading />;
  const ended = (pod: Json) => pod.status?.phase === "Succeeded";
  const [ofNodes, ofPods, ...ofWorkloads] = value.judged;
  const troubled = [...ofWorkloads, ofPods].flatMap(({ kind, found }) => found.all.filter(({ cause }) => cause).map((verdict) => ({ kind, verdict })));
  const judged = (found: unknown[]) => (ofPods.found.known ? found.length : "unknown");
  const time = (event: Json) => event.lastTimestamp ?? event.eventTime ?? event.metadata.creationTimestamp;
  const latest = [...value.warnings].sort((a, b) => time(b).localeCompare(time(a))).slice(0, 8);
  const kindOf = (about: Json) =>
    all.find((kind) => kind.kind === about.kind && kind.group === (about.apiVersion?.includes("/") ? about.apiVersion.split("/")[0] : ""));
  return (
    <>
      <Problem error={error} />
      <div class="stats bg-base-100 border-base-300 mb-4 w-full border max-sm:grid-cols-3">
        {[
          ["Running", judged(value.pods.filter((pod) => !ended(pod) && ofPods.found.of(pod)?.state === "Ready"))],
          ["Not ready", judged(troubled.filter(({ kind }) => kind === pods))],
          ["Ended", value.pods.filter(ended).length],
        ].map(([title, count]) => (
          <a key={title} class="stat px-4" href={address.list(pods)}>
            <div class="stat-title">{title}</div>
            <div class={`stat-value ${title === "Not ready" && count ? "text-error" : ""}`}>{count}</div>
            <div class="stat-desc">pods</div>
          </a>
        ))}
      </div>
      <Releases />
      <KeptObjects all={all} namespace={namespace} />
      {troubled.length > 0 && (
        <Card title="Not ready">
          {troubled.slice(0, LIMIT).map(({ kind, verdict }) => (
            <div key={address.object(kind, verdict.namespace, verdict.name)}>
              <div class="flex flex-wrap items-center gap-2">
                <a class="link link-hover font-medium break-all" href={address.object(kind, verdict.namespace, verdict.name)}>
                  {kind.kind} {verdict.name}
                </a>
                <Readiness verdict={verdict} />
                <span class="text-sm opacity-60">{verdict.namespace}</span>
              </div>
              <div class="text-sm break-words opacity-70">{verdict.cause}</div>
            </div>
          ))}
        </Card>
      )}
      {value.machines.length > 0 && (
        <Card title="Nodes">
          <div class="grid gap-4 sm:grid-cols-2 xl:grid-cols-3">
            {value.machines.map((node) => {
              const used = value.used.get(`/${node.metadata.name}`);
              const room = node.status?.allocatable ?? {};
              const count = value.pods.filter((pod) => pod.spec.nodeName === node.metadata.name && !ended(pod)).length;
              return (
                <div key={node.metadata.uid} class="border-base-300 rounded-box border p-3">
                  <div class="mb-2 flex items-center gap-2">
                    <a class="link link-hover grow font-medium break-all" href={address.object(nodes, "", node.metadata.name)}>
                      {node.metadata.name}
                    </a>
                    <Readiness verdict={ofNodes.found.of(node)} />
                  </div>
                  {used && <Bar used={used.cpu} of={amount(room.cpu)} text={`CPU ${cores(used.cpu)} of ${cores(amount(room.cpu))}`} />}
                  {used && <Bar used={used.memory} of={amount(room.memory)} text={`Memory ${bytes(used.memory)} of ${bytes(amount(room.memory))}`} />}
                  <Bar used={count} of={amount(room.pods)} text={`${count} of ${room.pods} pods`} />
                  {value.traffic.has(node.metadata.name) && (
                    <div class="text-sm opacity-60">
                      {node.metadata.labels?.["sampan.dev/link"] === "metered" ? "Metered link" : "Link"}: {value.traffic.get(node.metadata.name)}
                    </div>
                  )}
                </div>
              );
            })}
          </div>
        </Card>
      )}
      {latest.length > 0 && (
        <Card title="Latest warnings">
          {latest.map((event) => {
            const about = event.involvedObject;
            const kind = kindOf(about);
            return (
              <div key={event.metadata.uid} class="text-sm break-words">
                <a class="link link-hover font-medium" href={kind && address.object(kind, about.namespace, about.name, "events")}>
                  {about.kind} {about.name}
                </a>{" "}
                <span class="opacity-80">{event.message}</span>
              </div>
            );
          })}
        </Card>
      )}
    </>
  );
}
