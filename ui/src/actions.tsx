// The buttons of an object. Each is shown only to users who may do what it does.
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { type Json, type Kind, MANAGER, type ObjectRef, objectPath, patch, path, post, query, send } from "./api";
import { Confirm } from "./dialog";
import { DrainDialog } from "./drain-dialog";
import { ROLLOUT_KINDS, claims, cronJobs, definitions, isKind, jobs, namespaces, nodes, persistentVolumes, pods, releases, replicaSets, replicationControllers, sites } from "./kinds";
import { Button, Notice, Problem, address } from "./parts";
import { type Permission, useAllowed } from "./permissions";
import { revisionKind } from "./rollback";
import { RollbackDialog } from "./rollback-dialog";
import { Scale } from "./scale";

/** The longest time between the halves of a double click, in milliseconds. */
const DOUBLE_CLICK = 1000;

export type ActionProps = {
  target: ObjectRef;
  object: Json;
  /** Runs a request that needs no confirmation, and shows its error. */
  run: (request: () => Promise<unknown>) => void;
  /** Shows a dialog; closes it without an argument. */
  open: (dialog?: ComponentChildren) => void;
  /** Closes the dialog, and shows what the API has accepted. */
  report: (message: string) => void;
};

function Allowed({ needs, children }: { needs: Permission[]; children: ComponentChildren }) {
  return useAllowed(...needs) ? <>{children}</> : null;
}

/** The UID makes the API refuse the patch if the object has been replaced by another of its name. */
const patchSpec = ({ target, object }: ActionProps, spec: Json) => patch(objectPath(target), { metadata: { uid: object.metadata.uid }, spec });

/** Changes a switch of the spec. It rests after a click: the second half of a double click would change it back. */
function Switch({ field, whenOn, whenOff, ...props }: ActionProps & { field: string; whenOn: string; whenOff?: string }) {
  const [isResting, setResting] = useState(false);
  const isOn = Boolean(props.object.spec?.[field]);
  const click = () => {
    setResting(true);
    setTimeout(() => setResting(false), DOUBLE_CLICK);
    props.run(() => patchSpec(props, { [field]: !isOn }));
  };
  if (!isOn && !whenOff) return null;
  return (
    <Allowed needs={[{ ...props.target, verb: "patch" }]}>
      <Button disabled={isResting} onClick={click}>
        {isOn ? whenOn : whenOff}
      </Button>
    </Allowed>
  );
}

function Rollout(props: ActionProps) {
  const { target, object, open, report } = props;
  const mayPatch = { ...target, verb: "patch" };
  const restart = async () => {
    if (object.spec.paused) throw new Error("A paused Deployment cannot be restarted: resume it first.");
    await patchSpec(props, { template: { metadata: { annotations: { "kubectl.kubernetes.io/restartedAt": new Date().toISOString() } } } });
    report("The restart was requested.");
  };
  const restartDialog = (
    <Confirm title={`Restart ${target.name}?`} verb="Restart" action={restart} onClose={() => open()}>
      Its pods are replaced, as its update strategy says.
    </Confirm>
  );
  return (
    <>
      <Switch {...props} field="paused" whenOn="Resume" />
      <Allowed needs={[mayPatch]}>
        <Button onClick={() => open(restartDialog)}>Restart</Button>
      </Allowed>
      <Allowed needs={[mayPatch, { kind: revisionKind(target.kind), namespace: target.namespace, verb: "list" }]}>
        <Button onClick={() => open(<RollbackDialog target={target} onDone={report} onClose={() => open()} />)}>Roll back</Button>
      </Allowed>
    </>
  );
}

function NodeActions(props: ActionProps) {
  const { target, open } = props;
  const mayPatch = { ...target, verb: "patch" };
  return (
    <>
      <Switch {...props} field="unschedulable" whenOn="Uncordon" whenOff="Cordon" />
      <Allowed needs={[mayPatch, { kind: pods, verb: "list" }, { kind: pods, verb: "create", subresource: "eviction" }]}>
        <Button onClick={() => open(<DrainDialog node={target.name} onClose={() => open()} />)}>Drain</Button>
      </Allowed>
    </>
  );
}

/** The Job that `kubectl create job --from=cronjob/NAME` creates. */
function manualJob({ metadata: { name, uid }, spec: { jobTemplate } }: Json): Json {
  const metadata = {
    generateName: `${name}-manual-`,
    labels: jobTemplate.metadata?.labels,
    annotations: { "cronjob.kubernetes.io/instantiate": "manual", ...jobTemplate.metadata?.annotations },
    ownerReferences: [{ apiVersion: "batch/v1", kind: "CronJob", name, uid, controller: true }],
  };
  return { apiVersion: "batch/v1", kind: "Job", metadata, spec: jobTemplate.spec };
}

function CronJobActions(props: ActionProps) {
  const { target, object, open } = props;
  const { namespace, name } = target;
  const createJob = async () => {
    const job = await post(path(jobs, namespace) + query(MANAGER), manualJob(object));
    location.hash = address.object(jobs, namespace, job.metadata.name);
  };
  const runDialog = (
    <Confirm title={`Run ${name} now?`} verb="Run" action={createJob} onClose={() => open()}>
      This creates a Job, also if the CronJob is suspended or another of its Jobs is running.
    </Confirm>
  );
  return (
    <>
      <Allowed needs={[{ kind: jobs, namespace, verb: "create" }]}>
        <Button onClick={() => open(runDialog)}>Run now</Button>
      </Allowed>
      <Switch {...props} field="suspend" whenOn="Resume" whenOff="Suspend" />
    </>
  );
}

/** What else the deletion of an object does. */
function consequence(kind: Kind): string {
  if (isKind(kind, releases)) return "Its objects stay and keep running, but are not updated any more. Its version and its failures are forgotten.";
  if (isKind(kind, namespaces)) return "All objects in it are deleted too, and the data of its claims may be.";
  if (isKind(kind, definitions)) return "All objects of its kind are deleted too.";
  if (isKind(kind, claims, persistentVolumes)) return "Its data is deleted too, unless the volume's reclaim policy is Retain.";
  if (isKind(kind, nodes)) return "Its pods are deleted too. The machine stays a member of the cluster until 'sampan node remove' removes it.";
  if (isKind(kind, ...ROLLOUT_KINDS, replicaSets, replicationControllers, jobs, cronJobs)) return "Its pods are deleted too.";
  return "Objects that name it as their owner are deleted too.";
}

function Delete({ target, object, open }: ActionProps) {
  const remove = async () => {
    // Without a policy, the pods of a Job would stay.
    const body = JSON.stringify({ propagationPolicy: "Background", preconditions: { uid: object.metadata.uid } });
    await send(objectPath(target), { method: "DELETE", type: "application/json", body });
    location.hash = address.list(target.kind);
  };
  const dialog = (
    <Confirm title={`Delete ${target.kind.kind} ${target.name}?`} verb="Delete" colour="btn-error" action={remove} onClose={() => open()}>
      {consequence(target.kind)} This cannot be undone.
    </Confirm>
  );
  return (
    <Allowed needs={[{ ...target, verb: "delete" }]}>
      <button type="button" class="btn btn-sm btn-soft btn-error" onClick={() => open(dialog)}>
        Delete
      </button>
    </Allowed>
  );
}

export function Actions({ target, object }: { target: ObjectRef; object: Json }) {
  const { kind } = target;
  // Only the outcome of the latest action is shown.
  const [{ dialog, message, error }, show] = useState<{ dialog?: ComponentChildren; message?: string; error?: Error }>({});
  const run = (request: () => Promise<unknown>) => {
    show({});
    request().catch((error) => show((shown) => ({ dialog: shown.dialog, error })));
  };
  const props: ActionProps = { target, object, run, open: (dialog) => show({ dialog }), report: (message) => show({ message }) };
  const scales = isKind(kind, ...ROLLOUT_KINDS, replicaSets, replicationControllers) && typeof object.spec?.replicas === "number";
  return (
    <>
      {scales && (
        <Allowed needs={[{ ...target, verb: "patch", subresource: "scale" }]}>
          <Scale {...props} />
        </Allowed>
      )}
      {isKind(kind, ...ROLLOUT_KINDS) && <Rollout {...props} />}
      {isKind(kind, nodes) && <NodeActions {...props} />}
      {isKind(kind, cronJobs) && <CronJobActions {...props} />}
      {/* A Site only sums up nodes and namespaces, and would return at once. */}
      {kind.verbs.includes("delete") && !isKind(kind, sites) && <Delete {...props} />}
      {dialog}
      {(error || message) && <div class="w-full">{error ? <Problem error={error} /> : <Notice type="success">{message}</Notice>}</div>}
    </>
  );
}
