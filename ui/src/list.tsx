// A list of objects with the API's columns, which can be searched and sorted.
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import type { Json, Kind, Selectors } from "./api";
import type { Entrances } from "./endpoints";
import { useClock, useViewState, useWatch } from "./hooks";
import { Kept } from "./kept";
import { controllerOf, isKind, nodes, objectKey } from "./kinds";
import { Links, hasLinks, useEntrances } from "./links";
import { NodeBadges } from "./node";
import { Loading, Problem, SearchField, Select, State, address } from "./parts";
import { Readiness, type Verdict, type Verdicts, explanation, useVerdicts } from "./readiness";
import { type ListColumn, type Order, apiColumns, namespaceColumn, search, sort, usageColumns } from "./table";
import type { Usage } from "./usage";

/** The number of rows that are drawn at first, and that "Show more" adds. Search and order cover all objects. */
const STEP = 100;
const STATES = ["status", "phase"];

type ListProps = Selectors & {
  kind: Kind;
  namespace: string;
  /** Shows only the objects whose controller has this UID. */
  controller?: string;
  usage?: Usage;
};

export function List({ controller, usage, ...source }: ListProps) {
  const { kind, namespace } = source;
  const { items, columns: definitions = [], error } = useWatch({ ...source, table: hasLinks(kind) || isKind(kind, nodes) ? "Object" : "Metadata" });
  const verdicts = useVerdicts(source, items);
  const entrances = useEntrances(kind);
  useClock();
  const columns = [
    ...apiColumns(definitions, Date.now()),
    ...(usage ? usageColumns(usage) : []),
    ...(kind.namespaced && !namespace ? [namespaceColumn] : []),
  ];
  const own = items?.filter((item) => !controller || controllerOf(item)?.uid === controller);
  return <ObjectTable kind={kind} items={own} error={error} columns={columns} verdicts={verdicts} entrances={entrances} />;
}

type TableProps = {
  kind: Kind;
  /** Replaces the name of the kind. */
  title?: string;
  /** Objects with a `row`; nothing while they are being loaded. */
  items?: Json[];
  error?: Error;
  columns: ListColumn[];
  verdicts?: Verdicts;
  entrances?: Entrances;
  /** A line below an object's name. */
  remark?: (item: Json) => string | undefined;
  filter?: (item: Json) => boolean;
  /** The controls of the filter. */
  children?: ComponentChildren;
};

export function ObjectTable({ title, items, error, verdicts, filter = () => true, children, ...row }: TableProps) {
  const { kind, columns } = row;
  const [words, setWords] = useViewState(`search ${kind.kind}`, "");
  const [chosenOrder, setOrder] = useViewState<Order | undefined>(`order ${kind.kind}`, undefined);
  const [limit, setLimit] = useState(STEP);
  const order = chosenOrder ?? { column: columns[0]?.name, direction: "ascending" };
  const all = items ?? [];
  const rows = sort(search(all.filter(filter), words), columns, order);
  const sortBy = (column: string) =>
    setOrder({ column, direction: column === order.column && order.direction === "ascending" ? "descending" : "ascending" });
  const arrow = order.direction === "ascending" ? "↑" : "↓";
  return (
    <section class="card card-border bg-base-100 mb-4">
      <div class="flex flex-wrap items-center gap-2 p-3">
        <h2 class="grow text-lg font-semibold">
          {title ?? kind.kind} {items && <span class="text-sm font-normal opacity-70">{words || rows.length < all.length ? `${rows.length} of ${all.length}` : all.length}</span>}
        </h2>
        {/* A phone shows rows as cards, without the table's head. */}
        {rows.length > 1 && (
          <div class="flex gap-1 sm:hidden">
            <Select label="Sort by" options={columns.map(({ name }) => name)} value={order.column} onSelect={sortBy} />
            <button type="button" class="btn btn-sm" aria-label="Reverse the order" onClick={() => sortBy(order.column)}>
              {arrow}
            </button>
          </div>
        )}
        {children}
        <SearchField value={words} onInput={setWords} />
      </div>
      {!items && (error ? <Problem error={error} /> : <Loading />)}
      {rows.length > 0 && (
        <div class="overflow-x-auto">
          <table class="rows table-sm sm:table-md table">
            <thead>
              <tr>
                {columns.map(({ name }) => (
                  <th key={name} aria-sort={name === order.column ? order.direction : undefined}>
                    <button type="button" class="cursor-pointer" onClick={() => sortBy(name)}>
                      {name} <span aria-hidden="true">{name === order.column && arrow}</span>
                    </button>
                  </th>
                ))}
              </tr>
            </thead>
            <tbody>
              {rows.slice(0, limit).map((item) => (
                <ListRow key={objectKey(item)} {...row} item={item} verdict={verdicts?.of(item)} />
              ))}
            </tbody>
          </table>
        </div>
      )}
      {items && rows.length === 0 && <p class="p-4 opacity-70">{all.length ? "Nothing matches the search." : "Nothing here."}</p>}
      {rows.length > limit && (
        <button type="button" class="btn btn-sm m-3" onClick={() => setLimit(limit + STEP)}>
          Show more ({rows.length - limit} left)
        </button>
      )}
    </section>
  );
}

type RowProps = Pick<TableProps, "kind" | "columns" | "entrances" | "remark"> & { item: Json; verdict?: Verdict };

function ListRow({ kind, item, columns, verdict, entrances, remark }: RowProps) {
  const [first, ...others] = columns;
  const hasState = columns.some(({ name }) => STATES.includes(name.toLowerCase()));
  return (
    <tr class="hover:bg-base-200">
      <td>
        <a class="link link-hover font-medium" href={address.object(kind, item.metadata.namespace, item.metadata.name)}>
          {first?.text(item)}
        </a>
        {explanation(verdict) && (
          <div class="max-w-md text-sm break-words">
            {!hasState && <Readiness verdict={verdict} />} <span class="opacity-70">{explanation(verdict)}</span>
          </div>
        )}
        {remark?.(item) && <div class="max-w-md text-sm break-words opacity-70">{remark(item)}</div>}
        {isKind(kind, nodes) && <NodeBadges node={item} />}
        <Kept object={item} />
        <Links kind={kind} object={item} entrances={entrances} limit={3} />
      </td>
      {others.map((column) => (
        <Cell key={column.name} column={column.name} text={column.text(item)} badge={column.badge?.(item)} verdict={verdict} />
      ))}
    </tr>
  );
}

function Cell({ column, text, badge, verdict }: { column: string; text: string; badge?: string; verdict?: Verdict }) {
  if (badge) {
    return (
      <td data-column={column}>
        <span class={`badge badge-sm ${badge}`}>{text}</span>
      </td>
    );
  }
  const isState = text && STATES.includes(column.toLowerCase());
  const isEventType = column === "Type" && ["Normal", "Warning"].includes(text);
  return <td data-column={column}>{isState ? <Readiness verdict={verdict} text={text} /> : isEventType ? <State text={text} /> : text}</td>;
}
