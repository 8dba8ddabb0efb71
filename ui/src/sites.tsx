// The fleet at a glance: counts, rollouts and a list of the sites. All of it comes from the server's Sites.
import { useState } from "preact/hooks";
import type { Json } from "./api";
import { age } from "./figures";
import { useClock, useWatch } from "./hooks";
import { namespaces, plans, releases, sites } from "./kinds";
import { ObjectTable } from "./list";
import { Card, type Fact, ObjectLink, Select, address } from "./parts";
import { Readiness, useVerdicts } from "./readiness";
import { Releases } from "./releases";
import { Rollout } from "./rollout";
import { GROUPS, distinct, matches, siteColumns } from "./site-table";

/** The groups that are shown even if they are empty. */
const USUAL = ["All", "Online", "Offline", "Not ready"];
const ALARMING = ["Not ready", "Data cap", "Cloned"];

/** A link for each group of sites, with its size; nothing if there are no sites. */
export function SiteCounts({ items, selected }: { items?: Json[]; selected?: string }) {
  if (!items?.length) return null;
  const counts = Object.keys(GROUPS).map((group) => ({ group, count: items.filter((site) => matches(site, { group })).length }));
  return (
    <div class="mb-4 grid grid-cols-3 gap-2 sm:auto-cols-fr sm:grid-flow-col sm:grid-cols-none">
      {counts.filter(({ group, count }) => count || USUAL.includes(group) || group === selected).map(({ group, count }) => (
        <a
          key={group}
          class={`bg-base-100 rounded-box border px-4 py-2 ${group === selected ? "border-primary" : "border-base-300"}`}
          aria-current={group === selected}
          href={`${address.list(sites)}/${encodeURIComponent(group)}`}
        >
          <div class="stat-title">{group}</div>
          <div class={`stat-value ${count && ALARMING.includes(group) ? "text-error" : ""}`}>{count}</div>
          <div class="stat-desc">{count === 1 ? "site" : "sites"}</div>
        </a>
      ))}
    </div>
  );
}

/** The upgrades of sampan that are not complete. */
function Plans() {
  const { items } = useWatch({ kind: plans, namespace: "" });
  const verdicts = useVerdicts({ kind: plans, namespace: "" }, items?.length ? items : undefined);
  const open = (items ?? []).filter((plan) => verdicts?.of(plan)?.cause);
  if (!open.length) return null;
  return (
    <Card title="Upgrades of sampan">
      {open.map(({ metadata, status = {} }) => (
        <div key={metadata.uid} class="text-sm break-words">
          <ObjectLink kind={plans} namespace="" name={metadata.name} /> <Readiness verdict={verdicts?.of({ metadata })} text={status.phase} />
          <div class="opacity-80">{status.message}</div>
          <Rollout status={status} />
        </div>
      ))}
    </Card>
  );
}

export function Sites({ group = "All" }: { group?: string }) {
  const { items, error } = useWatch({ kind: sites, namespace: "" });
  const rollouts = useWatch({ kind: releases, namespace: "" }).items?.filter(({ spec }) => spec?.siteSelector);
  const [release, setRelease] = useState("");
  const [version, setVersion] = useState("");
  useClock();
  // A selected value stays an option when its last site has been updated.
  const options = (field: string, selected: string) => distinct([...(items ?? []), { status: { [field]: selected || undefined } }], field);
  const withRow = (site: Json) => ({ ...site, row: { cells: [...siteColumns.map(({ text }) => text(site)), site.status?.message] } });
  return (
    <>
      <SiteCounts items={items} selected={group} />
      <Releases items={rollouts} />
      <Plans />
      <ObjectTable
        kind={sites}
        items={items?.map(withRow)}
        error={error}
        columns={siteColumns}
        filter={(site) => matches(site, { group, release, version })}
        remark={({ status }) => status?.message}
      >
        <Select label="Release" all="All releases" options={options("release", release)} value={release} onSelect={setRelease} />
        <Select label="Version of sampan" all="All versions" options={options("version", version)} value={version} onSelect={setVersion} />
      </ObjectTable>
    </>
  );
}

/** The facts of a Site's own page. */
export function siteFacts({ metadata, status = {} }: Json): Fact[] {
  return [
    ["State", status.state],
    ["Last seen", status.lastSeen && `${age(status.lastSeen)} ago`],
    ["Message", status.message],
    ["Release", status.release],
    ["Update", status.update],
    ["Sampan", status.version],
    ["Month", status.month],
    ["Settings", <ObjectLink kind={namespaces} namespace="" name={`site-${metadata.name}`} />],
  ];
}
