// Lets the user select a revision of a workload, and shows what a rollback to it would change.
import { useEffect, useState } from "preact/hooks";
import type { ObjectRef } from "./api";
import { Confirm } from "./dialog";
import { DiffView } from "./diff-view";
import { age } from "./figures";
import { usePoll } from "./hooks";
import { Loading, Problem } from "./parts";
import { type History, loadHistory, previewRollback, rollBack } from "./rollback";

export function RollbackDialog({ target, onDone, onClose }: { target: ObjectRef; onDone: (message: string) => void; onClose: () => void }) {
  const [{ history, error }, setLoaded] = useState<{ history?: History; error?: Error }>({});
  useEffect(() => {
    const closed = new AbortController();
    loadHistory(target, closed.signal).then((history) => setLoaded({ history }), (error) => setLoaded({ error }));
    return () => closed.abort();
  }, []);
  // As in kubectl, the default is the revision before the newest.
  const [selected, setSelected] = useState(1);
  const revision = history?.revisions[selected];
  const preview = usePoll({
    key: revision?.object.metadata.uid ?? "",
    load: async () => history && revision && previewRollback(target, history, revision),
    interval: () => Infinity,
  });
  const { before = "", after = "" } = preview.value ?? {};
  const action = async () => {
    if (!history || !revision) return;
    await rollBack(target, history, revision);
    onDone(`The pod template is that of revision ${revision.number} again.`);
  };
  const failure = error ?? preview.error;
  return (
    <Confirm title={`Roll back ${target.name}?`} verb="Roll back" colour="btn-error" action={before === after ? undefined : action} onClose={onClose}>
      {history?.revisions.map(({ number, object, images, changeCause }, at) => (
        <label key={number} class="flex items-start gap-2">
          <input type="radio" name="revision" class="radio radio-sm" disabled={at === 0} checked={at === selected} onChange={() => setSelected(at)} />
          <span class="wrap-anywhere">
            <b>Revision {number}</b>{" "}
            <span class="opacity-70">{[at === 0 && "current", ...images, `${age(object.metadata.creationTimestamp)} old`, changeCause].filter(Boolean).join(", ")}</span>
          </span>
        </label>
      ))}
      <Problem error={failure} />
      {history && !revision ? <p>There is no earlier revision.</p> : preview.value ? <DiffView before={before} after={after} /> : !failure && <Loading />}
    </Confirm>
  );
}
