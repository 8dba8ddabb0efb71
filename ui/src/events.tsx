// The events of an object.
import { type Json, type ObjectRef, selectFields } from "./api";
import { age } from "./figures";
import { useClock, useWatch } from "./hooks";
import { events } from "./kinds";
import { Card, Loading, Problem, State } from "./parts";

const time = (event: Json): string => event.lastTimestamp ?? event.eventTime ?? event.metadata.creationTimestamp;

export const newestFirst = (items: Json[]) => [...items].sort((a, b) => time(b).localeCompare(time(a)));

export function Events({ kind, namespace, name }: ObjectRef) {
  const fieldSelector = selectFields({ "involvedObject.kind": kind.kind, "involvedObject.name": name });
  const { items, error } = useWatch({ kind: events, namespace, fieldSelector });
  useClock();
  if (!items) return error ? <Problem error={error} /> : <Loading />;
  return (
    <Card title="Events">
      {items.length === 0 && <p class="opacity-70">None within the last hour.</p>}
      {newestFirst(items).map((event) => (
        <div key={event.metadata.uid} class="text-sm break-words">
          <span class="opacity-70">{age(time(event))}</span> <State text={event.type} /> <b>{event.reason}</b> {event.message}
          {event.count > 1 && <span class="opacity-70"> ({event.count} times)</span>}
        </div>
      ))}
    </Card>
  );
}
