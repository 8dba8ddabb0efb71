// The rollback of a Release by hand, and the data that rollbacks have moved aside.
import { useState } from "preact/hooks";
import { type Json, type ObjectRef, objectPath, patch } from "./api";
import { Confirm } from "./dialog";
import { Button, Card, Facts } from "./parts";
import { useAllowed } from "./permissions";

type Props = { target: ObjectRef; object: Json };

const useMayChange = (target: ObjectRef) => useAllowed({ ...target, verb: "patch", subresource: "status" });

/** The revision on trial or on probation, and the one that its rollback would bring back. */
function revocable({ current, next, probation }: Json): { from: Json; to: Json } | undefined {
  if (["RollingBack", "Restoring"].includes(next?.step)) return undefined;
  if (!["Applying", "Verifying", "Pruning"].includes(next?.step)) return probation && { from: current, to: probation.fallback };
  const isRepeat = next.digest === current?.digest && next.variables === current?.variables;
  return current && !isRepeat ? { from: next, to: current } : undefined;
}

/** A button, while there is a version to go back to. */
export function RollBack({ target, object: { status = {} } }: Props) {
  const mayChange = useMayChange(target);
  // The dialog keeps the versions that it has named, whatever is installed meanwhile.
  const [chosen, choose] = useState<{ from: Json; to: Json }>();
  const way = status.rollbackRequest ? undefined : revocable(status);
  const close = () => choose(undefined);
  return (
    <>
      {mayChange && way && (
        <div>
          <Button onClick={() => choose(way)}>Roll back</Button>
        </div>
      )}
      {chosen && (
        <Confirm
          title={`Roll back to version ${chosen.to.version}?`}
          verb="Roll back"
          colour="btn-error"
          action={() => patch(`${objectPath(target)}/status`, { status: { rollbackRequest: chosen.from.digest } }).then(close)}
          onClose={close}
        >
          The claims that were copied before version {chosen.from.version} get that data back. What was written to them since is kept beside them on
          the node. Version {chosen.from.version} is not installed again by itself.
        </Confirm>
      )}
    </>
  );
}

/** A card with the directories, until they are removed or accepted. */
export function KeptByRollbacks({ target, object: { metadata, status = {} } }: Props) {
  const mayChange = useMayChange(target);
  // A change since the question was asked may have added an entry, and is refused.
  const [seenVersion, ask] = useState<string>();
  const close = () => ask(undefined);
  const accept = () => patch(`${objectPath(target)}/status`, { metadata: { resourceVersion: seenVersion }, status: { keptData: null } }).then(close);
  const entries: Json[] = status.keptData ?? [];
  if (!entries.length) return null;
  return (
    <Card title="Kept data">
      <p class="text-sm opacity-70">A rollback has put these claims back. What was written to them since the update is still on the node.</p>
      {entries.map(({ claim, version, node, path }) => (
        <Facts facts={[["Claim", <b>{claim}</b>], ["Version", version], ["Node", node], ["Directory", <code>{path}</code>]]} />
      ))}
      {mayChange && (
        <div>
          <Button onClick={() => ask(metadata.resourceVersion)}>Accept</Button>
        </div>
      )}
      {seenVersion && (
        <Confirm title="Accept the kept data?" verb="Accept" action={accept} onClose={close}>
          It leaves this page and the list of problems. The directories stay until they are removed on their node's page.
        </Confirm>
      )}
    </Card>
  );
}
