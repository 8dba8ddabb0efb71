// Small components that all views use, and the hook that updates their data.
import type { ComponentChildren } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { type Kind, Refusal, session } from "./api";

/** Loads data now, and again periodically while the page is shown. */
export function useCurrent<T>(load: (signal: AbortSignal) => Promise<T>, on: unknown[], every = 3000) {
  const [state, set] = useState<{ value?: T; error?: Error }>({});
  useEffect(() => {
    const ended = new AbortController();
    let timer = 0;
    const look = async () => {
      if (!document.hidden) {
        try {
          const value = await load(ended.signal);
          if (!ended.signal.aborted) set({ value });
        } catch (error) {
          if (ended.signal.aborted) return;
          if (error instanceof Refusal && error.code === 401) return signOut();
          set((before) => ({ ...before, error: error as Error }));
        }
      }
      if (!ended.signal.aborted) timer = window.setTimeout(look, every);
    };
    set({});
    look();
    return () => {
      ended.abort();
      clearTimeout(timer);
    };
  }, on);
  return state;
}

export function signOut() {
  session.token = "";
  location.reload();
}

export function Problem({ error }: { error?: Error | string }) {
  if (!error) return null;
  const text = typeof error === "string" ? error : error.message;
  return (
    <div role="alert" class="alert alert-error my-2 whitespace-pre-wrap break-words">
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

/** Asks the user to confirm an action that cannot be undone. */
export function Confirm({ text, action, onDone }: { text: string; action: () => Promise<unknown>; onDone: (done: boolean) => void }) {
  const dialog = useRef<HTMLDialogElement>(null);
  const [error, setError] = useState<Error>();
  useEffect(() => dialog.current?.showModal(), []);
  const act = () => action().then(() => onDone(true), setError);
  return (
    <dialog ref={dialog} class="modal" onClose={() => onDone(false)}>
      <div class="modal-box">
        <p class="break-words">{text}</p>
        <Problem error={error} />
        <div class="modal-action">
          <button type="button" class="btn" onClick={() => onDone(false)}>
            Cancel
          </button>
          <button type="button" class="btn btn-error" onClick={act}>
            Delete
          </button>
        </div>
      </div>
    </dialog>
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
    `#/show/${address.kind(kind)}/${namespace || "-"}/${encodeURIComponent(name)}/${tab}`,
};
