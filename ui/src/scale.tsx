// The buttons that change a workload's number of replicas.
import { useRef } from "preact/hooks";
import { type Json, type ObjectRef, get, objectPath, patch } from "./api";
import type { ActionProps } from "./actions";
import { Confirm } from "./dialog";
import { useRedraw } from "./hooks";
import { retryOnConflict } from "./retry";

/**
 * Fails if the number of replicas is no longer `from`, which the page has shown: "one more" might otherwise remove pods.
 * Returns the generation that has the new number.
 */
function setReplicas(target: ObjectRef, uid: string, from: number, replicas: number): Promise<number> {
  return retryOnConflict(async () => {
    const { metadata, spec } = await get(objectPath(target));
    if (metadata.uid !== uid || spec.replicas !== from) {
      throw new Error(`${target.kind.kind} ${target.name} has changed meanwhile, and was not scaled. Its number of replicas is ${spec.replicas}.`);
    }
    await patch(`${objectPath(target)}/scale`, { metadata: { resourceVersion: metadata.resourceVersion }, spec: { replicas } });
    return metadata.generation + 1;
  });
}

/** The number of replicas with the clicks that the watch has not shown yet. Their requests go one after the other. */
function useReplicas(target: ObjectRef, { metadata, spec }: Json) {
  const clicked = useRef<{ replicas: number; generation: number } | undefined>(undefined);
  const queue = useRef<Promise<unknown>>(Promise.resolve());
  const redraw = useRedraw();
  const current = (): number => (clicked.current && clicked.current.generation > metadata.generation ? clicked.current.replicas : spec.replicas);
  const scale = async (from: number, replicas: number) => {
    const click = (clicked.current = { replicas, generation: Infinity });
    const request = queue.current.then(() => setReplicas(target, metadata.uid, from, replicas));
    queue.current = request.catch(() => (clicked.current = undefined)).then(redraw);
    redraw();
    click.generation = await request;
  };
  return { current, scale };
}

export function Scale({ target, object, run, open }: ActionProps) {
  const { current, scale } = useReplicas(target, object);
  const deletesClaims = object.spec.volumeClaimTemplates?.length > 0 && object.spec.persistentVolumeClaimRetentionPolicy?.whenScaled === "Delete";
  const step = (change: 1 | -1) => {
    const from = current();
    const to = from + change;
    if (change > 0 || (to > 0 && !deletesClaims)) return run(() => scale(from, to));
    open(
      <Confirm title={`Scale ${target.name} to ${to}?`} verb={`Scale to ${to}`} colour="btn-error" action={() => scale(from, to).then(() => open())} onClose={() => open()}>
        Its last pod is stopped.
        {deletesClaims && " That pod's PersistentVolumeClaims are deleted too, and their data may be lost: the StatefulSet has whenScaled: Delete."}
      </Confirm>,
    );
  };
  return (
    <div class="join">
      <button type="button" class="btn btn-sm join-item" aria-label="One replica fewer" disabled={!current()} onClick={() => step(-1)}>
        −
      </button>
      <span class="btn btn-sm join-item pointer-events-none">{current()}</span>
      <button type="button" class="btn btn-sm join-item" aria-label="One replica more" onClick={() => step(1)}>
        +
      </button>
    </div>
  );
}
