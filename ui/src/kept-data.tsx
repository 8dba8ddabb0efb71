// The directories that a node keeps although no volume names them, and their removal.
import { useState } from "preact/hooks";
import { type Json, get, list, path, post } from "./api";
import { Confirm } from "./dialog";
import { age, bytes } from "./figures";
import { usePoll, useWatches } from "./hooks";
import { isMetered, nodes, persistentVolumes, releases, siteReleases } from "./kinds";
import { Button, Card } from "./parts";
import { useAllowed } from "./permissions";

/** The milliseconds between two lists. No object says when a node has removed a directory, or has kept messages. */
const INTERVAL = 30_000;

const ROLES: Record<string, string> = {
  Volume: "the data of a claim that is gone",
  Copy: "a copy for a rollback",
  Replaced: "data that a rollback or a restore has replaced",
  Database: "a database that a restore has replaced",
  Keys: "keys that a restore has replaced",
  Messages: "messages that a workload has left",
};

/** Whether a volume leads into a directory. That of a claim moves with the node's storage, so only its name counts. */
function isNamedBy(directory: Json, { spec = {} }: Json): boolean {
  const held = `${spec.hostPath?.path ?? spec.local?.path}/`;
  return directory.role ? held.startsWith(`${directory.path}/`) : held.includes(`/${directory.path.split("/").pop()}/`);
}

/** Which Release has made a directory, and at which version; nothing if no status names it. */
function originOf({ path }: Json, node: string, { metadata, status = {} }: Json): string | undefined {
  const release = `Release ${metadata.name}`;
  const kept = status.keptData?.find((kept: Json) => kept.node === node && kept.path === path);
  if (kept) return `${release}, written by version ${kept.version}`;
  const name = path.split("/").at(-2);
  if (!status.copies?.some((copy: Json) => copy.name === name)) return undefined;
  const update = status.next?.copy === name ? status.next : status.probation?.copy === name && status.current;
  return update ? `${release}, from before version ${update.version}` : release;
}

async function load(proxy: string, signal?: AbortSignal): Promise<Json[]> {
  const directories = (await get(`${proxy}/claimFolders?kept=true`, signal)) as Json[];
  const volumes = await list(path(persistentVolumes), {}, signal);
  return directories.filter((directory) => !volumes.some((volume) => isNamedBy(directory, volume)));
}

async function remove(proxy: string, directory: string) {
  // A new claim may have got it since the list was shown.
  if (!(await load(proxy)).some(({ path }) => path === directory)) throw new Error("It is gone, or a volume names it now.");
  for (;;) {
    const outcome: unknown = await post(`${proxy}/sampan/v1/claims/task`, { remove: { path: directory } });
    if (outcome === "done") return;
    if (outcome !== "working") throw new Error((outcome as Json).failed);
  }
}

/** A card for a node's page; nothing if it keeps nothing, or cannot be asked. */
export function KeptData({ node }: { node: Json }) {
  const { name } = node.metadata;
  const proxy = `${path(nodes, "", name)}/proxy`;
  const isReady = node.status?.conditions?.some(({ type, status }: Json) => type === "Ready" && status === "True");
  const isAllowed = useAllowed({ verb: "create", kind: nodes, name, subresource: "proxy" });
  const [chosen, choose] = useState<string>();
  const key = isAllowed && isReady ? proxy : "";
  const kinds = key ? [persistentVolumes, releases, siteReleases] : [];
  const [volumes = [], ...owners] = useWatches(kinds.map((kind) => ({ kind, namespace: "" }))).map(({ items = [] }) => items);
  const steps = owners.flat().map(({ status = {} }) => [status.copies, status.keptData, status.next?.step]);
  const trigger = JSON.stringify([chosen, volumes.map(({ metadata }) => metadata.uid), steps]);
  const { value } = usePoll({ key, load: (signal) => load(proxy, signal), interval: () => (isMetered(node) ? Infinity : INTERVAL), trigger });
  if (!value?.length) return null;
  return (
    <Card title="Kept data">
      {value.map((directory) => (
        <div key={directory.path} class="flex items-center gap-2 text-sm">
          <div class="grow wrap-anywhere">
            <div class="font-medium">{directory.path}</div>
            <div>{owners.flat().map((owner) => originOf(directory, name, owner)).find(Boolean)}</div>
            <div class="opacity-70">
              {ROLES[directory.role ?? "Volume"]}
              {directory.bytes !== undefined && `, ${bytes(directory.bytes)}`}, changed {age(new Date(directory.modified * 1000).toISOString())} ago
            </div>
          </div>
          <Button onClick={() => choose(directory.path)}>Remove</Button>
        </div>
      ))}
      {chosen && (
        <Confirm
          title={`Remove ${chosen}?`}
          verb="Remove"
          colour="btn-error"
          action={() => remove(proxy, chosen).then(() => choose(undefined))}
          onClose={() => choose(undefined)}
        >
          Its files are deleted from node {name} for good.
          {value.some(({ path, role }) => path === chosen && role === "Copy") && (
            <p class="text-warning">
              This is the only copy from before an update. Without it, a rollback leaves the previous version on the new version's data.
            </p>
          )}
        </Confirm>
      )}
    </Card>
  );
}
