// A three-way merge of objects, field by field. Pure.
import type { Json } from "./api";
import { isEqual, isMap } from "./manifest";

/** A field that both sides have changed, to different values. A value is missing if that side has removed the field. */
export type Conflict = { path: string; mine: unknown; theirs: unknown };

/** The fields that may identify the items of a list, the best first. Two mounts may have the same `name`. */
const ITEM_KEYS = ["name", "mountPath", "containerPort", "port", "host", "path", "secretName", "type", "key", "ip"];

type Sides<T> = [base: T, mine: T, theirs: T];

/** The field whose values tell the items of each list apart. */
function itemKey(lists: unknown[][]): string | undefined {
  const identifies = (key: string, list: unknown[]) => {
    const values = list.map((item) => (isMap(item) ? item[key] : undefined));
    return values.every((value) => ["string", "number"].includes(typeof value)) && new Set(values).size === values.length;
  };
  return ITEM_KEYS.find((key) => lists.every((list) => identifies(key, list)));
}

/** Whether the keys that two lists share are in the same order. */
const agree = (one: unknown[], other: unknown[]) => isEqual(one.filter((key) => other.includes(key)), other.filter((key) => one.includes(key)));

/** Whether both sides may have given one item different new keys, as when both change the number of a port. */
function mayBothRename([base, mine, theirs]: Sides<unknown[]>): boolean {
  const adds = (side: unknown[], other: unknown[]) => side.some((key) => !base.includes(key) && !other.includes(key));
  return base.some((key) => !mine.includes(key) && !theirs.includes(key)) && adds(mine, theirs) && adds(theirs, mine);
}

/** The keys of both sides, in the order of the side that has changed it; nothing if they have changed it differently. */
function mergeOrder([base, mine, theirs]: Sides<unknown[]>): unknown[] | undefined {
  const isMineNew = !agree(base, mine);
  if (isMineNew && !agree(base, theirs) && !agree(mine, theirs)) return undefined;
  const [leading, other] = isMineNew ? [mine, theirs] : [theirs, mine];
  const order = [...leading];
  other.forEach((key, at) => order.includes(key) || order.splice(order.indexOf(other[at - 1]) + 1, 0, key));
  return order;
}

/** Applies the changes of both sides to their base. In a conflict my value counts, unless `keepsTheirs` has its path. */
export function merge(base: Json, mine: Json, theirs: Json, keepsTheirs: string[] = []): { merged: Json; conflicts: Conflict[] } {
  const conflicts: Conflict[] = [];
  return { merged: mergeValues("", [base, mine, theirs]) as Json, conflicts };

  function mergeValues(path: string, sides: Sides<unknown>, isItem = false): unknown {
    const [base, mine, theirs] = sides;
    if (isEqual(base, mine) || isEqual(mine, theirs)) return theirs;
    if (isEqual(base, theirs)) return mine;
    const isRemoved = [mine, theirs].some((side) => side === undefined || side === null);
    // An item or a probe cannot stay in part. But the API omits labels or a list without entries, so these count as empty.
    const isWhole = isItem || (isMap(base) && !Object.values(base).every((value) => typeof value === "string"));
    const parts = isRemoved && isWhole ? undefined : (mergeMaps(path, sides) ?? mergeLists(path, sides));
    if (parts) return isRemoved && !Object.keys(parts).length ? undefined : parts;
    conflicts.push({ path, mine, theirs });
    return keepsTheirs.includes(path) ? theirs : mine;
  }

  function mergeMaps(path: string, sides: Sides<unknown>): Json | undefined {
    const maps = sides.map((side) => side ?? {});
    if (!maps.every(isMap)) return undefined;
    const fields = maps.map((map) => new Map(Object.entries(map)));
    const mergeField = (name: string) => mergeValues(path ? `${path}.${name}` : name, fields.map((side) => side.get(name)) as Sides<unknown>);
    const names = [...new Set(maps.flatMap(Object.keys))];
    return Object.fromEntries(names.map((name) => [name, mergeField(name)]).filter(([, value]) => value !== undefined));
  }

  function mergeLists(path: string, sides: Sides<unknown>): unknown[] | undefined {
    const lists = sides.map((side) => side ?? []);
    if (!lists.every(Array.isArray)) return undefined;
    const key = itemKey(lists);
    if (!key) return undefined;
    const items = lists.map((list) => new Map(list.map((item) => [item[key], item])));
    const keys = items.map((side) => [...side.keys()]) as Sides<unknown[]>;
    const order = mayBothRename(keys) ? undefined : mergeOrder(keys);
    const mergeItem = (id: unknown) => mergeValues(`${path}[${id}]`, items.map((side) => side.get(id)) as Sides<unknown>, true);
    return order?.map(mergeItem).filter((item) => item !== undefined);
  }
}
