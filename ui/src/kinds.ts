// The built-in kinds that views refer to, and the relations between objects.
import type { Json, Kind } from "./api";

function builtIn(group: string, kind: string, plural = `${kind.toLowerCase()}s`): Kind {
  return { group, version: "v1", plural, kind, namespaced: true, verbs: ["get", "list", "watch"], subresources: [] };
}

export const pods = builtIn("", "Pod");
export const nodes = { ...builtIn("", "Node"), namespaced: false };
export const namespaces = { ...builtIn("", "Namespace"), namespaced: false };
export const events = builtIn("", "Event");
export const services = builtIn("", "Service");
export const configMaps = builtIn("", "ConfigMap");
export const secrets = builtIn("", "Secret");
export const claims = builtIn("", "PersistentVolumeClaim");
export const persistentVolumes = { ...builtIn("", "PersistentVolume"), namespaced: false };
export const replicationControllers = builtIn("", "ReplicationController");
export const deployments = builtIn("apps", "Deployment");
export const statefulSets = builtIn("apps", "StatefulSet");
export const daemonSets = builtIn("apps", "DaemonSet");
export const replicaSets = builtIn("apps", "ReplicaSet");
export const controllerRevisions = builtIn("apps", "ControllerRevision");
export const jobs = builtIn("batch", "Job");
export const cronJobs = builtIn("batch", "CronJob");
export const ingresses = builtIn("networking.k8s.io", "Ingress", "ingresses");
export const ingressClasses = { ...builtIn("networking.k8s.io", "IngressClass", "ingressclasses"), namespaced: false };
export const definitions = { ...builtIn("apiextensions.k8s.io", "CustomResourceDefinition"), namespaced: false };
export const leases = builtIn("coordination.k8s.io", "Lease");
export const releases = { ...builtIn("sampan.dev", "Release"), namespaced: false };
export const siteReleases = builtIn("sampan.dev", "SiteRelease");
export const delegations = { ...builtIn("sampan.dev", "Delegation"), namespaced: false };
export const plans = { ...builtIn("sampan.dev", "Plan"), namespaced: false };
export const snapshotSchedules = { ...builtIn("sampan.dev", "SnapshotSchedule"), namespaced: false };
export const snapshotFiles = { ...builtIn("sampan.dev", "SnapshotFile"), namespaced: false };
export const sites = { ...builtIn("sampan.dev", "Site"), namespaced: false };

/** The label of a node that names its site. */
export const SITE_LABEL = "sampan.dev/site";

/** The workloads that roll out a pod template, and keep its revisions. */
export const ROLLOUT_KINDS = [deployments, statefulSets, daemonSets];

/** Whether `kind` is one of `others`, in any version. */
export const isKind = (kind: Kind, ...others: Kind[]) => others.some((other) => other.group === kind.group && other.plural === kind.plural);

export const groupOf = (apiVersion = "") => (apiVersion.includes("/") ? apiVersion.split("/")[0] : "");

/** The kind that a reference with `apiVersion` and `kind` names. */
export const findKind = (all: Kind[], reference: Json) =>
  all.find(({ group, kind }) => kind === reference.kind && group === groupOf(reference.apiVersion));

export const objectKey = ({ metadata }: Json) => `${metadata.namespace ?? ""}/${metadata.name}`;

export const controllerOf = (object: Json): Json | undefined => object.metadata.ownerReferences?.find((owner: Json) => owner.controller);

export const isMetered = (node: Json) => node.metadata.labels?.["sampan.dev/link"] === "metered";

/** The condition `Ready` of a node from which the servers hear nothing. */
export const silenceOf = (node: Json): Json | undefined => node.status?.conditions?.find(({ type, status }: Json) => type === "Ready" && status === "Unknown");

export const isFinished = (pod: Json) => ["Succeeded", "Failed"].includes(pod.status?.phase);

/** The label selector of an object's pods, as a query writes it; empty if the object selects none. */
export function podSelector(kind: Kind, { spec }: Json): string {
  const selector: Json = (isKind(kind, services, replicationControllers) ? { matchLabels: spec?.selector } : spec?.selector) ?? {};
  const labels = Object.entries(selector.matchLabels ?? {}).map(([key, value]) => `${key}=${value}`);
  // A custom resource may give these fields any meaning.
  const expressions = (Array.isArray(selector.matchExpressions) ? selector.matchExpressions : []).map(({ key, operator, values = [] }: Json) => {
    if (operator === "Exists") return key;
    return operator === "DoesNotExist" ? `!${key}` : `${key} ${String(operator).toLowerCase()} (${values})`;
  });
  // The selector of a claim selects volumes.
  return isKind(kind, claims) ? "" : [...labels, ...expressions].join(",");
}
