// Small components that all views use.
import type { ComponentChildren } from "preact";
import type { Kind } from "./api";

export function Problem({ error }: { error?: Error | string }) {
  if (!error) return null;
  const text = typeof error === "string" ? error : error.message;
  return (
    <div role="alert" class="alert alert-error my-2 whitespace-pre-wrap wrap-anywhere">
      <span>{text}</span>
    </div>
  );
}

export function Loading() {
  return <span class="loading loading-dots m-4" aria-label="loading" />;
}

const GOOD = /^(running|completed|normal)$/i;
const BAD = /error|fail|backoff|oomkilled|unknown|warning|invalid|imagepull/i;

/** Shows the state of a container or the type of an event in its colour. Objects have `Readiness`. */
export function State({ text }: { text: string }) {
  const colour = BAD.test(text) ? "badge-error" : GOOD.test(text) ? "badge-success" : "badge-warning";
  return <span class={`badge badge-sm whitespace-nowrap ${colour}`}>{text}</span>;
}

export function Bar({ used, of, text }: { used: number; of: number; text: string }) {
  const colour = used > 0.9 * of ? "progress-error" : "progress-primary";
  return (
    <div class="text-sm">
      {text}
      <progress class={`progress ${colour}`} value={used} max={of || 1} />
    </div>
  );
}

const NOTICES = { success: "alert-success", warning: "alert-warning" };

export function Notice({ type, children }: { type: keyof typeof NOTICES; children: ComponentChildren }) {
  return (
    <div role="status" class={`alert my-2 whitespace-pre-wrap wrap-anywhere ${NOTICES[type]}`}>
      <span>{children}</span>
    </div>
  );
}

export function Button({ onClick, disabled, children }: { onClick: () => void; disabled?: boolean; children: ComponentChildren }) {
  return (
    <button type="button" class="btn btn-sm" disabled={disabled} onClick={onClick}>
      {children}
    </button>
  );
}

type SelectProps = {
  label: string;
  options: string[];
  /** The text of a first option, whose value is empty. */
  all?: string;
  value: string;
  onSelect: (value: string) => void;
};

export function Select({ label, options, all, value, onSelect }: SelectProps) {
  return (
    <select class="select select-sm w-auto max-w-52" aria-label={label} value={value} onChange={(event) => onSelect(event.currentTarget.value)}>
      {all && <option value="">{all}</option>}
      {options.map((option) => (
        <option key={option}>{option}</option>
      ))}
    </select>
  );
}

export function SearchField({ value, onInput }: { value: string; onInput: (value: string) => void }) {
  return (
    <input
      type="search"
      class="input input-sm w-full sm:w-60"
      placeholder="Search"
      aria-label="Search"
      value={value}
      onInput={(event) => onInput(event.currentTarget.value)}
    />
  );
}

export function Checkbox({ checked, onChange, children }: { checked: boolean; onChange: (checked: boolean) => void; children: ComponentChildren }) {
  return (
    <label class="flex cursor-pointer items-center gap-2 text-sm">
      <input type="checkbox" class="checkbox checkbox-sm" checked={checked} onChange={(event) => onChange(event.currentTarget.checked)} />
      {children}
    </label>
  );
}

export type Fact = [title: string, value: ComponentChildren];

/** A list of titled values, without the empty ones. A value that is an array has a line for each element. */
export function Facts({ facts }: { facts: Fact[] }) {
  const lines = facts.map(([title, value]) => ({ title, values: [value].flat().filter(Boolean) }));
  return (
    <dl class="grid grid-cols-[6.5rem_1fr] gap-x-3 gap-y-1 text-sm">
      {lines.map(({ title, values }) =>
        values.map((value, at) => [
          at === 0 && <dt class="wrap-anywhere opacity-70">{title}</dt>,
          <dd class="col-start-2 min-w-0 wrap-anywhere">{value}</dd>,
        ]),
      )}
    </dl>
  );
}

export function ObjectLink({ kind, namespace, name }: { kind: Kind; namespace: string; name: string }) {
  return (
    <a class="link" href={address.object(kind, namespace, name)}>
      {kind.kind} {name}
    </a>
  );
}

export function Card({ title, children }: { title: ComponentChildren; children: ComponentChildren }) {
  return (
    <section class="card card-border bg-base-100 mb-4">
      <div class="card-body p-4">
        <h2 class="card-title text-base">{title}</h2>
        {children}
      </div>
    </section>
  );
}

/** Addresses of the views within the page. Kinds are written as in kubectl: `deployments.v1.apps`. */
export const address = {
  kind: (kind: Kind) => `${kind.plural}.${kind.version}.${kind.group}`,
  list: (kind: Kind) => `#/list/${address.kind(kind)}`,
  object: (kind: Kind, namespace: string, name: string, tab = "about") =>
    `#/show/${address.kind(kind)}/${encodeURIComponent(namespace || "-")}/${encodeURIComponent(name)}/${tab}`,
};
