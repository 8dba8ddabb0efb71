// A list of objects with the API's columns, and with the usage of CPU and memory for pods and nodes.
import { useState } from "preact/hooks";
import { type Json, type Kind, type Table, get, path, table } from "./api";
import { age, amount, bytes, cores } from "./figures";
import { Kept } from "./kept";
import { Loading, Problem, State, address, useCurrent } from "./parts";
import { Readiness, type Verdict, type Verdicts, verdicts } from "./readiness";

/** The largest number of objects shown at once; the filter also finds the others. */
const LIMIT = 500;
const STATES = ["status", "phase"];

type Usage = Map<string, { cpu: number; memory: number }>;

/** The CPU and memory usage of pods or nodes, by namespace and name. */
export async function usage(kind: Kind, namespace: string, signal?: AbortSignal): Promise<Usage> {
  const found: Usage = new Map();
  if (kind.group || !["pods", "nodes"].includes(kind.plural)) return found;
  const measured = { ...kind, group: "metrics.k8s.io", version: "v1beta1" };
  const list = await get(path(measured, namespace), signal).catch(() => ({ items: [] }) as Json);
  for (const item of list.items ?? []) {
    const all: Json[] = item.containers?.map((container: Json) => container.usage) ?? [item.usage];
    const sum = (what: string) => all.reduce((total, used) => total + amount(used?.[what]), 0);
    found.set(`${item.metadata.namespace ?? ""}/${item.metadata.name}`, { cpu: sum("cpu"), memory: sum("memory") });
  }
  return found;
}

export function List({ kind, namespace, selector }: { kind: Kind; namespace: string; selector?: string }) {
  const [filter, setFilter] = useState("");
  const query = `?limit=${LIMIT}${selector ? `&labelSelector=${encodeURIComponent(selector)}` : ""}`;
  const { value, error } = useCurrent(
    async (signal) => {
      const [list, used, judged] = await Promise.all([
        table(path(kind, namespace) + query, signal),
        usage(kind, namespace, signal),
        verdicts(kind, namespace, signal, { labelSelector: selector }),
      ]);
      return { list, used, judged };
    },
    [address.kind(kind), namespace, selector],
  );
  const word = filter.toLowerCase();
  const rows = (value?.list.rows ?? []).filter((row) => !word || JSON.stringify([row.cells, row.object.metadata?.labels, row.object.metadata?.namespace]).toLowerCase().includes(word));
  return (
    <section class="card card-border bg-base-100">
      <div class="flex flex-wrap items-center gap-2 p-3">
        <h1 class="grow text-lg font-semibold">{kind.kind}</h1>
        <input
          type="search"
          class="input input-sm w-full sm:w-60"
          placeholder="Filter"
          aria-label="Filter"
          value={filter}
          onInput={(event) => setFilter(event.currentTarget.value)}
        />
      </div>
      <Problem error={error} />
      {!value && !error && <Loading />}
      {value && <Rows kind={kind} table={{ ...value.list, rows }} used={value.used} judged={value.judged} namespaced={kind.namespaced && !namespace} />}
      {value && rows.length === 0 && <p class="p-4 opacity-60">Nothing here.</p>}
      {value?.list.more && <p class="p-4 opacity-60">These are the first {LIMIT}; choose a namespace to see fewer.</p>}
    </section>
  );
}

type RowsProps = { kind: Kind; table: Table; used: Usage; judged: Verdicts; namespaced: boolean };

function Rows({ kind, table, used, judged, namespaced }: RowsProps) {
  const hasState = table.columns.some((column) => STATES.includes(column.name.toLowerCase()));
  const measured = used.size > 0;
  return (
    <div class="overflow-x-auto">
      <table class="rows table-sm sm:table-md table">
        <thead>
          <tr>
            {table.columns.map((column) => (
              <th key={column.name}>{column.name}</th>
            ))}
            {measured && <th>CPU</th>}
            {measured && <th>Memory</th>}
            {namespaced && <th>Namespace</th>}
          </tr>
        </thead>
        <tbody>
          {table.rows.map(({ object, cells }) => {
            const { namespace = "", name, uid } = object.metadata;
            const figures = used.get(`${namespace}/${name}`);
            const verdict = judged.of(object);
            return (
              <tr key={uid ?? `${namespace}/${name}`} class="hover:bg-base-200">
                <td data-column={table.columns[0]?.name}>
                  <a class="link link-hover font-medium" href={address.object(kind, namespace, name)}>
                    {shown(cells[0])}
                  </a>
                  {verdict?.cause && (
                    <div class="max-w-md text-sm break-words">
                      {!hasState && <Readiness verdict={verdict} />} <span class="opacity-70">{verdict.cause}</span>
                    </div>
                  )}
                  <Kept object={object} />
                </td>
                {table.columns.slice(1).map((column, at) => (
                  <Cell key={column.name} column={column.name} text={shown(cells[at + 1])} verdict={verdict} />
                ))}
                {measured && <td data-column="CPU">{figures && cores(figures.cpu)}</td>}
                {measured && <td data-column="Memory">{figures && bytes(figures.memory)}</td>}
                {namespaced && <td data-column="Namespace">{namespace}</td>}
              </tr>
            );
          })}
        </tbody>
      </table>
    </div>
  );
}

/** The text of a cell. Columns of custom resources may contain timestamps, which are shown as an age. */
function shown(value: unknown): string {
  const text = value === null || value === undefined ? "" : String(value);
  return /^\d{4}-\d\d-\d\dT[\d:.]+Z$/.test(text) ? age(text) : text;
}

function Cell({ column, text, verdict }: { column: string; text: string; verdict?: Verdict }) {
  const name = text && column.toLowerCase();
  return (
    <td data-column={column}>{STATES.includes(name) ? <Readiness verdict={verdict} text={text} /> : name === "type" ? <State text={text} /> : text}</td>
  );
}
