// The state of the scheduled backups. Their files are objects, with a list like any other kind's.
import type { Json } from "./api";
import { age } from "./figures";
import { useWatch } from "./hooks";
import { snapshotFiles, snapshotSchedules } from "./kinds";
import { Card, Facts, address } from "./parts";

/** A card for the overview; nothing without a schedule. */
export function Backups() {
  const { items } = useWatch({ kind: snapshotSchedules, namespace: "" });
  if (!items?.length) return null;
  return (
    <Card title="Backups">
      {items.map(({ metadata, status = {} }: Json) => (
        <Facts
          key={metadata.name}
          facts={[
            ["Destination", status.destination],
            ["Last sound backup", status.lastSound ? `${age(status.lastSound.time)} ago` : "none"],
            ["Last failure", status.lastFailure?.time > (status.lastSound?.time ?? "") && `${age(status.lastFailure.time)} ago: ${status.lastFailure.message}`],
            ["Contents", `objects${status.hasData ? " and data" : ""}, ${status.hasKeys ? "with" : "without"} the keys that a new machine needs`],
          ]}
        />
      ))}
      <a class="link text-sm" href={address.list(snapshotFiles)}>
        All backups
      </a>
    </Card>
  );
}
