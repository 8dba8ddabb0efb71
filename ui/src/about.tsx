// The first tab of an object: its state, its usage, and the objects that belong to it.
import type { Json, Kind, ObjectRef } from "./api";
import { UsageCharts } from "./chart";
import { ClaimStorage } from "./claim";
import { age } from "./figures";
import { useClock } from "./hooks";
import { Kept } from "./kept";
import { KeptData } from "./kept-data";
import { ROLLOUT_KINDS, SITE_LABEL, claims, configMaps, controllerOf, cronJobs, findKind, isKind, jobs, nodes, podSelector, pods, sites } from "./kinds";
import { Links, WorkloadLinks, hasLinks, useEntrances } from "./links";
import { List } from "./list";
import { NodeProblems, StandIn } from "./node";
import { Card, type Fact, Facts, Notice, ObjectLink } from "./parts";
import { Containers, Volumes, podState } from "./pod";
import { SiteProblems } from "./problems";
import { Readiness, useVerdicts } from "./readiness";
import { Rollout } from "./rollout";
import { siteFacts } from "./sites";
import { useUsage } from "./usage";

function facts(kind: Kind, object: Json, all: Kind[]): Fact[] {
  const { metadata, status = {}, spec = {} } = object;
  const owner = controllerOf(object);
  const ownerKind = owner && findKind(all, owner);
  const labels = Object.entries(metadata.labels ?? {}).map(([key, value]) => (
    <span key={key} class="badge badge-sm badge-ghost mr-1 h-auto break-all">{`${key}=${value}`}</span>
  ));
  const lastRun = status?.lastScheduleTime ? `last run ${age(status.lastScheduleTime)} ago` : "";
  return [
    ...(isKind(kind, sites) ? siteFacts(object) : []),
    ["Namespace", metadata.namespace],
    ["Age", age(metadata.creationTimestamp)],
    ["Deletion", metadata.deletionTimestamp && ["requested", ...(metadata.finalizers ?? []).map((name: string) => `waits for ${name}`)]],
    ["Belongs to", ownerKind && <ObjectLink kind={ownerKind} namespace={ownerKind.namespaced ? metadata.namespace : ""} name={owner.name} />],
    ["Node", isKind(kind, pods) && spec.nodeName && <ObjectLink kind={nodes} namespace="" name={spec.nodeName} />],
    ["Address", !kind.group && (status.podIP ?? spec.clusterIP ?? status.addresses?.[0]?.address)],
    ["Scheduling", isKind(kind, nodes) && (spec.unschedulable ? "Cordoned: no new pods" : "Accepts new pods")],
    ["Rollout", isKind(kind, ...ROLLOUT_KINDS) && spec.paused && "Paused: changes of the template replace no pods"],
    ["Schedule", isKind(kind, cronJobs) && [spec.schedule, spec.timeZone, spec.suspend && "suspended", lastRun].filter(Boolean).join(", ")],
    ["Labels", labels.length > 0 && <>{labels}</>],
  ];
}

export function About({ target, object, all }: { target: ObjectRef; object: Json; all: Kind[] }) {
  const { kind, namespace, name } = target;
  const isPod = isKind(kind, pods);
  const labelSelector = podSelector(kind, object);
  const verdict = useVerdicts(target, object)?.of(object);
  const usage = useUsage(labelSelector ? { kind: pods, namespace, labelSelector } : target);
  const entrances = useEntrances(kind);
  const conditions: Json[] = Array.isArray(object.status?.conditions) ? object.status.conditions : [];
  useClock();
  return (
    <>
      <Card title={isPod ? <Readiness verdict={verdict} text={podState(object)} /> : [kind.kind, <Readiness verdict={verdict} />]}>
        {verdict?.cause && <div class="text-sm break-words">{verdict.cause}</div>}
        {verdict?.problem && <Notice type="warning">{verdict.problem}</Notice>}
        <Kept object={object} />
        <Facts facts={facts(kind, object, all)} />
        {isKind(kind, nodes) && <StandIn node={object} />}
        {kind.group === "sampan.dev" && <Rollout status={object.status ?? {}} />}
        {hasLinks(kind) && <Links kind={kind} object={object} entrances={entrances} />}
      </Card>
      {isKind(kind, nodes) && <NodeProblems node={object} />}
      {isKind(kind, nodes) && <KeptData node={object} />}
      {isKind(kind, sites) && <SiteProblems all={all} site={object} />}
      {isKind(kind, claims) && <ClaimStorage claim={object} />}
      {isKind(kind, ...ROLLOUT_KINDS) && <WorkloadLinks workload={object} />}
      <UsageCharts usage={usage} />
      {isPod && <Containers pod={object} />}
      {isPod && <Volumes pod={object} />}
      {labelSelector && <List kind={pods} namespace={namespace} labelSelector={labelSelector} usage={usage} />}
      {isKind(kind, nodes) && <List kind={pods} namespace="" fieldSelector={`spec.nodeName=${name}`} />}
      {isKind(kind, sites) && <List kind={nodes} namespace="" labelSelector={`${SITE_LABEL}=${name}`} />}
      {isKind(kind, cronJobs) && <List kind={jobs} namespace={namespace} controller={object.metadata.uid} />}
      {conditions.length > 0 && (
        <Card title="Conditions">
          {conditions.map(({ type, status, message, reason }) => (
            <div key={type} class="text-sm break-words">
              <span class="badge badge-sm badge-ghost">{`${type}: ${status}`}</span> {String(message || reason || "")}
            </div>
          ))}
        </Card>
      )}
      {isKind(kind, configMaps) && object.data && (
        <Card title="Data">
          {Object.entries(object.data).map(([key, value]) => (
            <details key={key}>
              <summary class="cursor-pointer text-sm font-medium">{key}</summary>
              <pre class="bg-base-200 overflow-x-auto p-2 text-xs">{String(value)}</pre>
            </details>
          ))}
        </Card>
      )}
    </>
  );
}
