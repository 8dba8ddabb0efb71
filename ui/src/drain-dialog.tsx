// Shows what a drain would do, and then its progress. The drain runs in this page, and stops when the dialog closes.
import { useEffect, useMemo, useState } from "preact/hooks";
import { Dialog } from "./dialog";
import { type DrainOptions, type PodProgress, type PodState, drain, plan, podsOn } from "./drain";
import { usePoll, useWatch } from "./hooks";
import { nodes, objectKey, silenceOf } from "./kinds";
import { Checkbox, Loading, Notice, Problem } from "./parts";

const BADGES: Record<PodState, [colour: string, text: string]> = {
  pending: ["badge-info", "To evict"],
  blocked: ["badge-warning", "Blocked"],
  terminating: ["badge-warning", "Terminating"],
  gone: ["badge-success", "Gone"],
  skipped: ["badge-ghost", "Skipped"],
  stays: ["badge-error", "Stays"],
};

type Run = { phase: "running" | "finished" | "stopped" | "failed"; progress?: PodProgress[]; error?: Error };

function Outcome({ node, run: { phase, progress = [], error } }: { node: string; run: Run }) {
  const left = progress.filter(({ state }) => state !== "gone" && state !== "skipped").length;
  const remaining = `${left} ${left === 1 ? "pod remains" : "pods remain"}`;
  if (phase === "failed") return <Problem error={`The drain has failed. ${error?.message}`} />;
  if (phase === "stopped") return <Notice type="warning">The drain was stopped before its end. The node stays cordoned.</Notice>;
  if (phase === "running") return <p role="status">{error?.message ?? `Draining: ${remaining}. Keep this page open; blocked evictions are retried.`}</p>;
  if (left) return <Notice type="warning">{`Node ${node} is cordoned, but not drained: ${remaining}.`}</Notice>;
  return <Notice type="success">{`Node ${node} is drained.`}</Notice>;
}

export function DrainDialog({ node, onClose }: { node: string; onClose: () => void }) {
  const [options, setOptions] = useState<DrainOptions>({ unmanaged: false, emptyDir: false });
  const [run, setRun] = useState<Run>();
  const preview = usePoll({ key: run ? "" : node, load: (signal) => podsOn(node, signal), interval: () => Infinity });
  const stop = useMemo(() => new AbortController(), []);
  useEffect(() => () => stop.abort(), []);
  const start = () => {
    setRun({ phase: "running" });
    drain(node, options, stop.signal, (progress, error) => setRun({ phase: "running", progress, error })).then(
      () => setRun((run) => ({ ...run, phase: "finished" })),
      (error) => setRun((run) => ({ ...run, phase: stop.signal.aborted ? "stopped" : "failed", error })),
    );
  };
  const entries = run ? run.progress : preview.value?.map((pod) => plan(pod, options));
  const isRunning = run?.phase === "running";
  const isOffline = useWatch({ kind: nodes, namespace: "", name: node }).items?.some(silenceOf);
  const buttons = (
    <>
      <button type="button" class="btn" onClick={isRunning ? () => stop.abort() : onClose}>
        {isRunning ? "Stop" : run ? "Close" : "Cancel"}
      </button>
      {!run && (
        <button type="button" class="btn btn-error" disabled={!entries} onClick={start}>
          Drain
        </button>
      )}
    </>
  );
  return (
    <Dialog title={`Drain ${node}${run ? "" : "?"}`} onClose={onClose} isBusy={isRunning} buttons={buttons}>
      {isOffline && (
        <Notice type="warning">{`Node ${node} is offline. Its pods may still run, and the drain cannot end until it returns and has stopped them.`}</Notice>
      )}
      {run ? (
        <Outcome node={node} run={run} />
      ) : (
        <>
          <p>The node is cordoned, and its pods are evicted as far as their disruption budgets allow.</p>
          <Checkbox checked={options.unmanaged} onChange={(unmanaged) => setOptions({ ...options, unmanaged })}>
            Also evict pods that no controller replaces
          </Checkbox>
          <Checkbox checked={options.emptyDir} onChange={(emptyDir) => setOptions({ ...options, emptyDir })}>
            Also evict pods with emptyDir volumes, whose data is lost
          </Checkbox>
          {!entries && (preview.error ? <Problem error={preview.error} /> : <Loading />)}
        </>
      )}
      <ul class="space-y-1">
        {entries?.map(({ pod, state, reason }) => (
          <li key={pod.metadata.uid} class="wrap-anywhere">
            <span class={`badge badge-sm ${BADGES[state][0]}`}>{BADGES[state][1]}</span> {objectKey(pod)} <span class="opacity-70">{reason}</span>
          </li>
        ))}
      </ul>
    </Dialog>
  );
}
