// The view of one object: its state, the objects that belong to it, its events, and the available actions.
import { useState } from "preact/hooks";
import { type Json, type Kind, get, path, pods, send } from "./api";
import { age, bytes, cores } from "./figures";
import { Kept } from "./kept";
import { List, usage } from "./list";
import { Logs } from "./logs";
import { Card, Confirm, Loading, Problem, State, address, useCurrent } from "./parts";
import { Readiness, verdicts } from "./readiness";
import { Shell } from "./shell";
import { Editor } from "./yaml";

type Place = { kind: Kind; namespace: string; name: string };

export function ObjectView({ kind, all, namespace, name, tab = "about" }: Place & { all: Kind[]; tab?: string }) {
  const { value, error } = useCurrent((signal) => get(path(kind, namespace, name), signal), [name]);
  const isPod = kind.plural === "pods" && !kind.group;
  const tabs = ["about", ...(isPod ? ["logs", "shell"] : []), "events", "yaml"];
  const titles: Json = { about: "About", logs: "Logs", shell: "Shell", events: "Events", yaml: "YAML" };
  return (
    <>
      <div class="mb-2 flex flex-wrap items-center gap-2">
        <h1 class="grow text-lg font-semibold break-all">
          <a class="link link-hover opacity-60" href={address.list(kind)}>
            {kind.kind}
          </a>{" "}
          {name}
        </h1>
        {value && <Actions kind={kind} namespace={namespace} name={name} object={value} />}
      </div>
      <div role="tablist" class="tabs tabs-border mb-3">
        {tabs.map((each) => (
          <a key={each} role="tab" class={`tab ${each === tab ? "tab-active" : ""}`} href={address.object(kind, namespace, name, each)}>
            {titles[each]}
          </a>
        ))}
      </div>
      <Problem error={error} />
      {!value && !error && <Loading />}
      {value && tab === "about" && <About kind={kind} namespace={namespace} name={name} object={value} all={all} />}
      {value && tab === "logs" && <Logs namespace={namespace} name={name} containers={containers(value)} />}
      {value && tab === "shell" && <Shell namespace={namespace} name={name} containers={containers(value)} />}
      {tab === "events" && <Events kind={kind} namespace={namespace} name={name} />}
      {value && tab === "yaml" && <Editor kind={kind} namespace={namespace} name={name} />}
    </>
  );
}

/** The state of a pod, as kubectl shows it. */
function podState(pod: Json): string {
  if (pod.metadata.deletionTimestamp) return "Terminating";
  const statuses: Json[] = [...(pod.status?.initContainerStatuses ?? []), ...(pod.status?.containerStatuses ?? [])];
  const reasons = statuses.map((status) => status.state?.waiting?.reason ?? (status.state?.terminated?.exitCode ? status.state.terminated.reason : ""));
  return reasons.find((reason) => reason && reason !== "PodInitializing") || pod.status?.reason || pod.status?.phase || "Unknown";
}

function containers(pod: Json): string[] {
  const { containers = [], initContainers = [], ephemeralContainers = [] } = pod.spec ?? {};
  return [...containers, ...initContainers, ...ephemeralContainers].map((container: Json) => container.name);
}

function Actions({ kind, namespace, name, object }: Place & { object: Json }) {
  const [asked, setAsked] = useState(false);
  const [error, setError] = useState<Error>();
  const patch = (part: string, body: Json) =>
    send(path(kind, namespace, name) + part, { method: "PATCH", type: "application/merge-patch+json", body: JSON.stringify(body) }).then(
      () => setError(undefined),
      setError,
    );
  const scales = kind.group === "apps" && typeof object.spec?.replicas === "number" && kind.plural !== "controllerrevisions";
  const restarts = kind.group === "apps" && ["deployments", "statefulsets", "daemonsets"].includes(kind.plural);
  const scale = (by: number) => patch("/scale", { spec: { replicas: Math.max(0, object.spec.replicas + by) } });
  const restart = () =>
    patch("", { spec: { template: { metadata: { annotations: { "kubectl.kubernetes.io/restartedAt": new Date().toISOString() } } } } });
  return (
    <>
      {scales && (
        <div class="join">
          <button type="button" class="btn btn-sm join-item" aria-label="One replica fewer" onClick={() => scale(-1)}>
            −
          </button>
          <span class="btn btn-sm join-item pointer-events-none">{object.spec.replicas}</span>
          <button type="button" class="btn btn-sm join-item" aria-label="One replica more" onClick={() => scale(1)}>
            +
          </button>
        </div>
      )}
      {restarts && (
        <button type="button" class="btn btn-sm" onClick={restart}>
          Restart
        </button>
      )}
      {kind.verbs.includes("delete") && (
        <button type="button" class="btn btn-sm btn-soft btn-error" onClick={() => setAsked(true)}>
          Delete
        </button>
      )}
      {asked && (
        <Confirm
          text={`Delete ${kind.kind} ${name}, and all that belongs to it?`}
          action={() => send(path(kind, namespace, name), { method: "DELETE" })}
          onDone={(done) => {
            setAsked(false);
            if (done) location.hash = address.list(kind);
          }}
        />
      )}
      {error && (
        <div class="w-full">
          <Problem error={error} />
        </div>
      )}
    </>
  );
}

function About({ kind, namespace, name, object, all }: Place & { object: Json; all: Kind[] }) {
  const { metadata, status = {}, spec = {} } = object;
  const labels = spec.selector?.matchLabels ?? (kind.plural === "services" || kind.plural === "replicationcontrollers" ? spec.selector : undefined);
  const selector = labels && Object.entries(labels).map(([key, value]) => `${key}=${value}`).join(",");
  const owner = metadata.ownerReferences?.find((reference: Json) => reference.controller);
  const ownerKind = owner && all.find((kind) => kind.kind === owner.kind && owner.apiVersion.startsWith(kind.group));
  const fieldSelector = `metadata.name=${name}`;
  const verdict = useCurrent((signal) => verdicts(kind, namespace, signal, { fieldSelector }), [name]).value?.of(object);
  const facts: [string, any][] = [
    ["Namespace", metadata.namespace],
    ["Age", age(metadata.creationTimestamp)],
    ["Belongs to", owner && ownerKind ? <a class="link" href={address.object(ownerKind, namespace, owner.name)}>{`${owner.kind} ${owner.name}`}</a> : undefined],
    ["Node", spec.nodeName],
    ["Address", status.podIP ?? spec.clusterIP],
    ["Labels", Object.entries(metadata.labels ?? {}).map(([key, value]) => <span key={key} class="badge badge-sm badge-ghost mr-1 h-auto break-all">{`${key}=${value}`}</span>)],
  ];
  return (
    <>
      <Card title={kind.plural === "pods" ? <Readiness verdict={verdict} text={podState(object)} /> : [kind.kind, <Readiness verdict={verdict} />]}>
        {verdict?.cause && <div class="text-sm break-words">{verdict.cause}</div>}
        <Kept object={object} />
        <dl class="grid grid-cols-[auto_1fr] gap-x-4 gap-y-1 text-sm">
          {facts.filter(([, value]) => value?.length !== 0 && value).map(([title, value]) => [<dt class="opacity-60">{title}</dt>, <dd class="min-w-0 break-words">{value}</dd>])}
        </dl>
      </Card>
      {spec.containers && <Containers pod={object} />}
      {status.conditions?.length > 0 && (
        <Card title="Conditions">
          {status.conditions.map((condition: Json) => (
            <div key={condition.type} class="text-sm break-words">
              <span class="badge badge-sm badge-ghost">{`${condition.type}: ${condition.status}`}</span> {condition.message || condition.reason}
            </div>
          ))}
        </Card>
      )}
      {selector && <List kind={pods} namespace={namespace} selector={selector} />}
      {object.data && kind.plural === "configmaps" && (
        <Card title="Data">
          {Object.entries(object.data).map(([key, value]) => (
            <details key={key}>
              <summary class="cursor-pointer text-sm font-medium">{key}</summary>
              <pre class="bg-base-200 overflow-x-auto p-2 text-xs">{String(value)}</pre>
            </details>
          ))}
        </Card>
      )}
      {kind.plural === "nodes" && name && <PodsOf node={name} />}
    </>
  );
}

function Containers({ pod }: { pod: Json }) {
  const { namespace, name } = pod.metadata;
  const { value } = useCurrent((signal) => usage(pods, namespace, signal), [namespace, name], 5000);
  const used = value?.get(`${namespace}/${name}`);
  const statuses: Json[] = pod.status?.containerStatuses ?? [];
  return (
    <Card title={used ? `Containers: ${cores(used.cpu)} CPU, ${bytes(used.memory)}` : "Containers"}>
      {pod.spec.containers.map((container: Json) => {
        const status = statuses.find((status) => status.name === container.name);
        const [state = "waiting", detail] = Object.entries<Json>(status?.state ?? {})[0] ?? [];
        return (
          <div key={container.name} class="text-sm">
            <span class="font-medium">{container.name}</span> <State text={detail?.reason ?? state} />{" "}
            <span class="break-all opacity-70">{container.image}</span>
            {status?.restartCount > 0 && <span class="opacity-70">, {status?.restartCount} restarts</span>}
            {detail?.message && <div class="break-words opacity-70">{detail.message}</div>}
          </div>
        );
      })}
    </Card>
  );
}

function PodsOf({ node }: { node: string }) {
  const fieldSelector = `spec.nodeName=${node}`;
  const { value } = useCurrent(
    (signal) => Promise.all([get(`${path(pods)}?fieldSelector=${encodeURIComponent(fieldSelector)}`, signal), verdicts(pods, "", signal, { fieldSelector })]),
    [node],
  );
  const [list, judged] = value ?? [];
  return (
    <Card title="Pods">
      {(list?.items ?? []).map((pod: Json) => (
        <div key={pod.metadata.uid} class="flex flex-wrap items-center gap-2 text-sm">
          <a class="link link-hover break-all" href={address.object(pods, pod.metadata.namespace, pod.metadata.name)}>
            {pod.metadata.name}
          </a>
          <Readiness verdict={judged?.of(pod)} text={podState(pod)} />
          <span class="opacity-60">{pod.metadata.namespace}</span>
        </div>
      ))}
    </Card>
  );
}

function Events({ kind, namespace, name }: Place) {
  const about = encodeURIComponent(`involvedObject.kind=${kind.kind},involvedObject.name=${name}`);
  const where = path({ ...pods, plural: "events" }, namespace);
  const { value, error } = useCurrent((signal) => get(`${where}?fieldSelector=${about}`, signal), [name]);
  if (!value) return error ? <Problem error={error} /> : <Loading />;
  const time = (event: Json) => event.lastTimestamp ?? event.eventTime ?? event.metadata.creationTimestamp;
  const events = [...value.items].sort((a: Json, b: Json) => time(b).localeCompare(time(a)));
  return (
    <Card title="Events">
      {events.length === 0 && <p class="opacity-60">None within the last hour.</p>}
      {events.map((event: Json) => (
        <div key={event.metadata.uid} class="text-sm break-words">
          <span class="opacity-60">{age(time(event))}</span> <State text={event.type} /> <b>{event.reason}</b> {event.message}
          {event.count > 1 && <span class="opacity-60"> ({event.count} times)</span>}
        </div>
      ))}
    </Card>
  );
}
