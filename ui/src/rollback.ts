// Rolls a workload back to an earlier revision, with the patches of `kubectl rollout undo`.
import { type Json, type Kind, MANAGER, type ObjectRef, get, list, objectPath, path, query, send } from "./api";
import { controllerOf, controllerRevisions, deployments, isKind, podSelector, replicaSets } from "./kinds";
import { loadStored, readStored, toYaml, withoutStatus } from "./manifest";
import { retryOnConflict } from "./retry";

const REVISION = "deployment.kubernetes.io/revision";
/** The annotations that a Deployment keeps; it gets all others from the revision's ReplicaSet. */
const OWN_ANNOTATIONS = [
  "kubectl.kubernetes.io/last-applied-configuration",
  "deprecated.deployment.rollback.to",
  REVISION,
  ...["revision-history", "desired-replicas", "max-replicas"].map((name) => `deployment.kubernetes.io/${name}`),
];

/** `object` is a ReplicaSet or a ControllerRevision. */
export type Revision = { number: number; object: Json; images: string[]; changeCause?: string };
/** The revisions are ordered from the newest. */
export type History = { workload: Json; revisions: Revision[] };

export const revisionKind = (kind: Kind) => (isKind(kind, deployments) ? replicaSets : controllerRevisions);

export async function loadHistory(target: ObjectRef, signal: AbortSignal): Promise<History> {
  const workload = await get(objectPath(target), signal);
  const objects = await list(path(revisionKind(target.kind), target.namespace), { labelSelector: podSelector(target.kind, workload) }, signal);
  const revisions = objects
    .filter((object) => controllerOf(object)?.uid === workload.metadata.uid)
    .map((object) => ({
      object,
      number: Number(object.revision ?? object.metadata.annotations?.[REVISION]),
      images: ((object.data ?? object).spec?.template?.spec?.containers ?? []).map(({ image }: Json) => image),
      changeCause: object.metadata.annotations?.["kubernetes.io/change-cause"],
    }));
  return { workload, revisions: revisions.filter(({ number }) => number > 0).sort((a, b) => b.number - a.number) };
}

/** The patch holds the workload's resource version, so that the API refuses it after any other change. */
function rollbackPatch(kind: Kind, workload: Json, { object }: Revision): { type: string; body: string } {
  const { resourceVersion } = workload.metadata;
  if (!isKind(kind, deployments)) {
    return { type: "application/strategic-merge-patch+json", body: JSON.stringify({ ...object.data, metadata: { resourceVersion } }) };
  }
  const template = structuredClone(object.spec.template);
  delete template.metadata.labels["pod-template-hash"];
  const annotations = Object.fromEntries([
    ...Object.entries(workload.metadata.annotations ?? {}).filter(([name]) => OWN_ANNOTATIONS.includes(name)),
    ...Object.entries(object.metadata.annotations ?? {}).filter(([name]) => !OWN_ANNOTATIONS.includes(name)),
  ]);
  const operations = [
    { op: "replace", path: "/metadata/resourceVersion", value: resourceVersion },
    { op: "replace", path: "/spec/template", value: template },
    { op: "add", path: "/metadata/annotations", value: annotations },
  ];
  return { type: "application/json-patch+json", body: JSON.stringify(operations) };
}

/** Sends the patch, unless the workload's spec has changed since its history was loaded. */
function sendPatch(target: ObjectRef, { workload }: History, revision: Revision, parameters: Json): Promise<Response> {
  return retryOnConflict(async () => {
    const current = await get(objectPath(target));
    if (current.spec.paused) throw new Error("A paused Deployment cannot be rolled back: resume it first.");
    if (current.metadata.uid !== workload.metadata.uid || current.metadata.generation !== workload.metadata.generation) {
      throw new Error(`${target.kind.kind} ${target.name} has changed meanwhile. Open this dialog again to see its present revisions.`);
    }
    const url = objectPath(target) + query({ ...MANAGER, ...parameters });
    return send(url, { method: "PATCH", ...rollbackPatch(target.kind, current, revision) });
  });
}

/** The workload as it is, and as a dry run of the rollback leaves it. */
export async function previewRollback(target: ObjectRef, history: History, revision: Revision): Promise<{ before: string; after: string }> {
  const stored = await loadStored(objectPath(target));
  const result = await readStored(await sendPatch(target, history, revision, { dryRun: "All" }));
  const [before, after] = [stored, result].map(({ object }) => toYaml(withoutStatus(object)));
  return { before, after };
}

export const rollBack = (target: ObjectRef, history: History, revision: Revision) => sendPatch(target, history, revision, {});
