// The view of one object: its actions, and the tabs that the user may open.
import { useRef } from "preact/hooks";
import { About } from "./about";
import { Actions } from "./actions";
import type { Kind, ObjectRef } from "./api";
import { Editor } from "./editor";
import { Events } from "./events";
import { useWatch } from "./hooks";
import { ROLLOUT_KINDS, cronJobs, events, isKind, jobs, podSelector, pods, releases, replicaSets, replicationControllers, services, siteReleases } from "./kinds";
import { CronJobLogs, Logs, WorkloadLogs } from "./logs";
import { Loading, Notice, Problem, address } from "./parts";
import { type Permission, useAllowed } from "./permissions";
import { ReleasePage } from "./release-page";
import { Shell } from "./shell";

type Tab = { id: string; title: string; needs: Permission[] };

function tabsOf({ kind, namespace, name }: ObjectRef): Tab[] {
  const pod = { kind: pods, namespace, name };
  const logs = (...needs: Permission[]) => ({ id: "logs", title: "Logs", needs });
  const podTabs = [
    logs({ ...pod, verb: "get", subresource: "log" }),
    // A WebSocket begins with a GET, and the API also requires `create`.
    { id: "shell", title: "Shell", needs: ["get", "create"].map((verb) => ({ ...pod, verb, subresource: "exec" })) },
  ];
  const hasPods = isKind(kind, ...ROLLOUT_KINDS, replicaSets, replicationControllers, jobs, cronJobs, services);
  return [
    { id: "about", title: "About", needs: [] },
    ...(isKind(kind, pods) ? podTabs : []),
    ...(hasPods ? [logs({ kind: pods, namespace, verb: "list" }, { kind: pods, namespace, verb: "get", subresource: "log" })] : []),
    { id: "events", title: "Events", needs: [{ kind: events, namespace, verb: "list" }] },
    { id: "yaml", title: "YAML", needs: [] },
  ];
}

function TabLink({ target, tab, current }: { target: ObjectRef; tab: Tab; current: string }) {
  if (!useAllowed(...tab.needs) && tab.needs.length) return null;
  const href = address.object(target.kind, target.namespace, target.name, tab.id);
  return (
    <a role="tab" aria-selected={tab.id === current} class={`tab ${tab.id === current ? "tab-active" : ""}`} href={href}>
      {tab.title}
    </a>
  );
}

export function ObjectView({ all, tab = "about", ...target }: ObjectRef & { all: Kind[]; tab?: string }) {
  const { kind, name } = target;
  const { items, error } = useWatch(target);
  const object = items?.find(({ metadata }) => metadata.name === name);
  const isRelease = isKind(kind, releases, siteReleases);
  // A shell that has been opened goes on while the user looks at the pod's other tabs.
  const podWithShell = useRef<string | undefined>(undefined);
  if (tab === "shell") podWithShell.current = object?.metadata.uid;
  const logs = () => {
    if (!object) return null;
    if (isKind(kind, pods)) return <Logs target={target} pods={[object]} />;
    if (isKind(kind, cronJobs)) return <CronJobLogs target={target} uid={object.metadata.uid} />;
    return <WorkloadLogs target={target} labelSelector={podSelector(kind, object)} />;
  };
  return (
    <>
      <div class="mb-2 flex flex-wrap items-center gap-2">
        <h1 class="grow text-lg font-semibold break-all max-sm:w-full">
          <a class="link link-hover opacity-70" href={address.list(kind)}>
            {kind.kind}
          </a>{" "}
          {name}
        </h1>
        {object && <Actions key={object.metadata.uid} target={target} object={object} />}
      </div>
      <div role="tablist" class="tabs tabs-border mb-3">
        {tabsOf(target).map((each) => (
          <TabLink key={each.id} target={target} tab={each} current={tab} />
        ))}
      </div>
      {!items && (error ? <Problem error={error} /> : <Loading />)}
      {items && !object && <Notice type="warning">{`${kind.kind} ${name} does not exist.`}</Notice>}
      {object && tab === "about" && (isRelease ? <ReleasePage target={target} object={object} /> : <About target={target} object={object} all={all} />)}
      {tab === "logs" && logs()}
      {object && object.metadata.uid === podWithShell.current && <Shell key={object.metadata.uid} pod={object} isShown={tab === "shell"} />}
      {tab === "events" && <Events {...target} />}
      <Editor target={target} version={object?.metadata.resourceVersion} isShown={tab === "yaml"} />
    </>
  );
}
