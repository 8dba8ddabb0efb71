// The list of Releases, and the page of one. A user who may read only Releases and SiteReleases sees no error here.
import { AnsiDecoder } from "./ansi";
import type { Json, ObjectRef } from "./api";
import { Events } from "./events";
import { age } from "./figures";
import { useClock, useEvent, useWatch } from "./hooks";
import { events, releases, siteReleases } from "./kinds";
import { ObjectTable } from "./list";
import { Card, type Fact, Facts } from "./parts";
import { useAllowed } from "./permissions";
import { Readiness, useVerdicts } from "./readiness";
import { KeptByRollbacks, RollBack } from "./release-rollback";
import { ownMessage } from "./releases";
import { Rollout } from "./rollout";
import type { ListColumn } from "./table";
import { FIRST_RELEASE, UPLOAD_CHANGED, uploadOf } from "./upload";
import { UploadCard } from "./upload-card";

const STATUS_COLUMNS: ListColumn[] = [
  { name: "Phase", text: ({ status }) => status?.phase ?? "Pending" },
  { name: "Running", text: ({ status }) => status?.current?.version ?? "" },
  { name: "Next", text: ({ status }) => status?.next?.version ?? "" },
  { name: "Failed", text: ({ status }) => status?.failed?.[0]?.version ?? "" },
];

type TableProps = { source: Parameters<typeof useVerdicts>[0]; first: ListColumn; items?: Json[]; error?: Error; title?: string };

function ReleaseTable({ source, first, items, error, title }: TableProps) {
  const verdicts = useVerdicts(source, items);
  const columns = [first, ...STATUS_COLUMNS];
  const withRow = (item: Json) => ({ ...item, row: { cells: [...columns.map(({ text }) => text(item)), item.status?.message] } });
  // The cause of one that is not ready has its message already.
  const remark = (item: Json) => (verdicts?.of(item)?.cause ? undefined : item.status?.message);
  return <ObjectTable kind={source.kind} title={title} items={items?.map(withRow)} error={error} columns={columns} verdicts={verdicts} remark={remark} />;
}

export function ReleaseList() {
  const source = { kind: releases, namespace: "" };
  const { items, error } = useWatch(source);
  // The Release that a first upload creates is in the list before the response has come.
  const isFirst = items?.length === 0 || uploadOf(FIRST_RELEASE);
  useEvent(UPLOAD_CHANGED);
  return (
    <>
      <ReleaseTable source={source} first={{ name: "Name", text: ({ metadata }) => metadata.name }} items={items} error={error} />
      {isFirst && <UploadCard release={FIRST_RELEASE} />}
    </>
  );
}

/** The SiteReleases of a Release, which have its name; nothing if the user may not list them. */
function SiteTable({ name }: { name: string }) {
  const source = { kind: siteReleases, namespace: "", fieldSelector: `metadata.name=${name}` };
  const { items } = useWatch(source);
  const first: ListColumn = { name: "Site", text: ({ metadata, status }) => status?.site ?? metadata.namespace };
  return items ? <ReleaseTable source={source} title="Sites" first={first} items={items} /> : null;
}

function releaseFacts({ spec = {}, status = {} }: Json): Fact[] {
  const { current, next, available, previous, probation } = status;
  const isWaiting = available && ![current?.digest, next?.digest].includes(available.digest);
  return [
    ["Site", status.site],
    ["Running", current?.version ?? "nothing yet"],
    ["Probation", probation && `goes back to ${probation.fallback?.version} if it breaks now`],
    ["Next", next && `${next.version}, ${next.step} for ${age(next.since)}`],
    ["Available", isWaiting && available.version],
    ["Previous", previous?.version],
    ["Source", spec.url],
    ["Suspended", spec.suspend && "no update begins, except from a file"],
  ];
}

/** The last lines of a container with which an update has failed. Its pod is gone. */
function FailureLog({ log: { name, lines } }: { log: Json }) {
  const decoder = new AnsiDecoder();
  const plain = (line: string) => decoder.decode(line).map(({ text }) => text).join("");
  return (
    <>
      <div class="mt-1 opacity-70">The last lines of {name}:</div>
      <pre class="bg-base-200 rounded-box p-2 text-xs whitespace-pre-wrap">{lines.map(plain).join("\n") || "(none)"}</pre>
    </>
  );
}

function Failures({ status: { rejected = [], failed = [], failureLogs } }: { status: Json }) {
  const failures: Json[] = [
    ...rejected.map((failure: Json) => ({ ...failure, verb: "was rejected" })),
    ...failed.map((failure: Json) => ({ ...failure, verb: "failed" })),
  ];
  if (!failures.length) return null;
  return (
    <Card title="Failures">
      {failures.map(({ version, digest, verb, time, message }) => (
        <div class="text-sm wrap-anywhere">
          <b>{`Version ${version} ${verb}`}</b> <span class="opacity-70">{new Date(time).toLocaleString()}</span>
          <div>{message}</div>
          {verb === "failed" && digest === failureLogs?.digest && failureLogs.containers?.map((log: Json) => <FailureLog log={log} />)}
        </div>
      ))}
    </Card>
  );
}

/** The first tab of a Release or a SiteRelease. */
export function ReleasePage({ target, object }: { target: ObjectRef; object: Json }) {
  const { status = {}, spec = {} } = object;
  const verdict = useVerdicts(target, object)?.of(object);
  const mayListEvents = useAllowed({ kind: events, namespace: target.namespace, verb: "list" });
  const kept = (status.kept ?? []).map(({ kind, namespace, name }: Json) => `${kind} ${namespace ? `${namespace}/` : ""}${name}`);
  useClock();
  return (
    <>
      <Card title={[target.kind.kind, <Readiness verdict={verdict} text={status.phase ?? "Pending"} />]}>
        {object.metadata.deletionTimestamp && <div class="text-warning text-sm">It is being deleted.</div>}
        <div class="text-sm wrap-anywhere">{ownMessage(status)}</div>
        <Facts facts={[...releaseFacts(object), ["Kept objects", kept]]} />
        <Rollout status={status} />
        <RollBack target={target} object={object} />
      </Card>
      {!target.kind.namespaced && <UploadCard key={object.metadata.uid} release={object} />}
      <Failures status={status} />
      <KeptByRollbacks target={target} object={object} />
      {spec.siteSelector && <SiteTable name={target.name} />}
      {mayListEvents && <Events {...target} />}
    </>
  );
}
