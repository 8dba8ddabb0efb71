// What is wrong with a node, and whether it stands in for its server.
import type { Json, Kind } from "./api";
import { age } from "./figures";
import { useWatch } from "./hooks";
import { ROLLOUT_KINDS, SITE_LABEL, cronJobs, delegations, jobs, replicaSets, replicationControllers, silenceOf } from "./kinds";
import { Card, Facts, ObjectLink } from "./parts";

type NodeProblem = { type: string; message: string; since?: string };

const WORKLOADS: Kind[] = [...ROLLOUT_KINDS, replicaSets, replicationControllers, jobs, cronJobs];

const conditionsOf = (node: Json): Json[] => node.status?.conditions ?? [];

/** The rule of `stands_in` in control/controllers. */
function canStandIn({ metadata: { name, labels = {}, annotations = {} } }: Json): boolean {
  const isAutonomous = !/^(false|0+[a-z]*)$/.test(annotations["sampan.dev/autonomous"] ?? "false");
  return Boolean(labels[SITE_LABEL] || isAutonomous) && "sampan.dev/stand-in" in annotations && name.length <= 63;
}

/** Each condition other than `Ready` names a problem while it is true. */
function problemsOf(node: Json): NodeProblem[] {
  const found: NodeProblem[] = conditionsOf(node)
    .filter(({ type, status }) => type !== "Ready" && status === "True")
    .map(({ type, message, reason, lastTransitionTime }) => ({ type, message: message || reason, since: lastTransitionTime }));
  const clones = node.metadata.annotations?.["sampan.dev/cloned"];
  if (clones) found.push({ type: "Cloned", message: `several machines have this node's identity: ${clones}` });
  return found;
}

/** Badges for lists and the overview; nothing for a node without problems that has its server. */
export function NodeBadges({ node }: { node: Json }) {
  return (
    <div class="flex flex-wrap gap-1 font-normal">
      {problemsOf(node).map(({ type, message }) => (
        <span key={type} class="badge badge-sm badge-warning my-1" title={message}>
          {type}
        </span>
      ))}
      {canStandIn(node) && silenceOf(node) && <span class="badge badge-sm badge-info my-1">Standing in</span>}
    </div>
  );
}

export function NodeProblems({ node }: { node: Json }) {
  const problems = problemsOf(node);
  if (!problems.length) return null;
  return (
    <Card title="Problems">
      {problems.map(({ type, message, since }) => (
        <div key={type} class="text-sm wrap-anywhere">
          <span class="badge badge-sm badge-warning">{type}</span> {message} {since && <span class="opacity-70">for {age(since)}</span>}
        </div>
      ))}
    </Card>
  );
}

/** The servers cannot tell a node without a link from one without power, and the text says so. */
function standInState(node: Json): string {
  const silence = silenceOf(node);
  if (!silence) return "The node has its server, and is not standing in. It will when the link fails.";
  const since = silence.lastTransitionTime ? ` for ${age(silence.lastTransitionTime)}` : "";
  return `The node has been offline${since}. If it still runs, it is standing in for its server: it replaces pods and runs schedules by itself.`;
}

function Delegations({ node }: { node: Json }) {
  const { items } = useWatch({ kind: delegations, namespace: "", labelSelector: `sampan.dev/node=${node.metadata.name}` });
  const workloads = items?.map(({ spec: { workload = {} } = {} }) => {
    const kind = WORKLOADS.find(({ kind }) => kind === workload.kind);
    return kind ? <ObjectLink kind={kind} namespace={workload.namespace} name={workload.name} /> : `${workload.kind} ${workload.name}`;
  });
  return <Facts facts={[["Workloads", workloads?.length === 0 ? "none" : workloads]]} />;
}

export function StandIn({ node }: { node: Json }) {
  if (!canStandIn(node)) return <Facts facts={[["Standing in", "never: only agents that are at a site or autonomous do"]]} />;
  return (
    <>
      <Facts facts={[["Standing in", standInState(node)]]} />
      <Delegations node={node} />
    </>
  );
}
