// The overview of the cluster: its nodes with their usage, and the pods with their states.
import { type Json, type Kind, list, path } from "./api";
import { Backups } from "./backups";
import { UsageCharts } from "./chart";
import { newestFirst } from "./events";
import { amount, bytes, cores } from "./figures";
import { usePoll, useWatch } from "./hooks";
import { KeptObjects } from "./kept";
import { SITE_LABEL, events, findKind, isFinished, isMetered, leases, nodes, objectKey, pods, releases, sites } from "./kinds";
import { NodeBadges } from "./node";
import { Bar, Card, Loading, Problem, address } from "./parts";
import { Problems } from "./problems";
import { Readiness, useVerdicts } from "./readiness";
import { Releases } from "./releases";
import { SiteCounts } from "./sites";
import { useUsage } from "./usage";

const WARNINGS = 8;
/** Leases change every few seconds, so a watch would send more than this poll. */
const TRAFFIC_INTERVAL = 30_000;

function useObjects(kind: Kind, namespace: string, labelSelector?: string) {
  const { items, error } = useWatch({ kind, namespace, labelSelector });
  return { kind, items, error, verdicts: useVerdicts({ kind, namespace, labelSelector }, items) };
}

export function Overview({ all, namespace }: { all: Kind[]; namespace: string }) {
  const { items, error, verdicts } = useObjects(pods, namespace);
  const releaseItems = useWatch({ kind: releases, namespace: "" }).items;
  const siteItems = useWatch({ kind: sites, namespace: "" }).items;
  if (!items) return error ? <Problem error={error} /> : <Loading />;
  const ended = (pod: Json) => pod.status?.phase === "Succeeded";
  const counts = {
    Running: verdicts && items.filter((pod) => !ended(pod) && verdicts.of(pod)?.state === "Ready").length,
    "Not ready": verdicts && verdicts.all.filter(({ cause }) => cause).length,
    Ended: items.filter(ended).length,
  };
  return (
    <>
      <div class="stats bg-base-100 border-base-300 mb-4 w-full border max-sm:grid-cols-3">
        {Object.entries(counts).map(([title, count]) => (
          <a key={title} class="stat px-4" href={address.list(pods)}>
            <div class="stat-title">{title}</div>
            <div class={`stat-value ${title === "Not ready" && count ? "text-error" : ""}`}>{count ?? "–"}</div>
            <div class="stat-desc">pods</div>
          </a>
        ))}
      </div>
      <Problems all={all} namespace={namespace} trigger={items} />
      <SiteCounts items={siteItems} />
      <Releases items={releaseItems} />
      <KeptObjects all={all} namespace={namespace} releases={releaseItems} />
      <Backups />
      <Nodes running={items.filter((pod) => !isFinished(pod))} />
      <Warnings all={all} namespace={namespace} />
    </>
  );
}

/** The traffic of each node's link, which the server that renews its lease records there. */
async function linkTraffic(signal: AbortSignal): Promise<Map<string, string>> {
  const traffic = new Map<string, string>();
  for (const { metadata } of await list(path(leases, "kube-node-lease"), {}, signal)) {
    const [sent, received] = ["sent", "received"].map((direction) => metadata.annotations?.[`sampan.dev/link-${direction}-bytes`]);
    if (sent && received) traffic.set(metadata.name, `${bytes(Number(sent))} sent, ${bytes(Number(received))} received`);
  }
  return traffic;
}

/** The nodes without a site; nothing for a user who may not list nodes. */
function Nodes({ running }: { running: Json[] }) {
  const { items, verdicts } = useObjects(nodes, "", `!${SITE_LABEL}`);
  const usage = useUsage({ kind: nodes, namespace: "" });
  const traffic = usePoll({ key: "traffic", load: linkTraffic, interval: () => TRAFFIC_INTERVAL }).value;
  if (!items?.length) return null;
  return (
    <>
      <Card title="Nodes">
        <div class="grid gap-4 sm:grid-cols-2 xl:grid-cols-3">
          {items.map((node) => {
            const { name } = node.metadata;
            const used = usage?.latest.get(objectKey(node));
            const { cpu, memory, pods: maxPods = 0 } = node.status?.allocatable ?? {};
            const count = running.filter((pod) => pod.spec.nodeName === name).length;
            return (
              <div key={name} class="border-base-300 rounded-box border p-3">
                <div class="mb-2 flex items-center gap-2">
                  <a class="link link-hover grow font-medium break-all" href={address.object(nodes, "", name)}>
                    {name}
                  </a>
                  {node.spec?.unschedulable && <span class="badge badge-sm badge-warning">Cordoned</span>}
                  <Readiness verdict={verdicts?.of(node)} />
                </div>
                <NodeBadges node={node} />
                {used && <Bar used={used.cpu} of={amount(cpu)} text={`CPU ${cores(used.cpu)} of ${cores(amount(cpu))}`} />}
                {used && <Bar used={used.memory} of={amount(memory)} text={`Memory ${bytes(used.memory)} of ${bytes(amount(memory))}`} />}
                <Bar used={count} of={amount(maxPods)} text={`${count} of ${maxPods} pods`} />
                {traffic?.has(name) && (
                  <div class="text-sm opacity-70">
                    {isMetered(node) ? "Metered link" : "Link"}: {traffic.get(name)}
                  </div>
                )}
              </div>
            );
          })}
        </div>
      </Card>
      <UsageCharts usage={usage} />
    </>
  );
}

function Warnings({ all, namespace }: { all: Kind[]; namespace: string }) {
  const { items } = useWatch({ kind: events, namespace, fieldSelector: "type=Warning" });
  if (!items?.length) return null;
  return (
    <Card title="Latest warnings">
      {newestFirst(items).slice(0, WARNINGS).map(({ metadata, involvedObject, message }) => {
        const kind = findKind(all, involvedObject);
        return (
          <div key={metadata.uid} class="text-sm break-words">
            <a class="link link-hover font-medium" href={kind && address.object(kind, involvedObject.namespace, involvedObject.name, "events")}>
              {involvedObject.kind} {involvedObject.name}
            </a>{" "}
            <span class="opacity-80">{message}</span>
          </div>
        );
      })}
    </Card>
  );
}
