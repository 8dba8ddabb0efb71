// Shows an object as YAML, and lets the user change it after a look at the diff. A Secret's values are masked.
import { useEffect, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { type Json, type ObjectRef, objectPath } from "./api";
import { Confirm } from "./dialog";
import { DiffView } from "./diff-view";
import { type Edit, ObjectText, type Outcome, editable, rebase, submit } from "./edit";
import { useAction, usePoll } from "./hooks";
import { isKind, secrets } from "./kinds";
import { isEqual, loadStored } from "./manifest";
import { Checkbox, Loading, Notice, Problem } from "./parts";
import { useAllowed } from "./permissions";

export function YamlField({ value, readOnly, onInput }: { value: string; readOnly?: boolean; onInput: (text: string) => void }) {
  const field = useRef<HTMLTextAreaElement>(null);
  // A newer object replaces the text, which would otherwise move the cursor to the end.
  const { selectionStart = 0, selectionEnd = 0, value: shown = value } = field.current ?? {};
  useLayoutEffect(() => {
    if (shown !== value) field.current?.setSelectionRange(selectionStart, selectionEnd);
  });
  return (
    <textarea
      ref={field}
      class="textarea h-[60dvh] w-full font-mono text-xs leading-5 whitespace-pre"
      aria-label="YAML"
      spellcheck={false}
      autocapitalize="off"
      readOnly={readOnly}
      value={value}
      onInput={(event) => onInput(event.currentTarget.value)}
    />
  );
}

export function Warnings({ warnings }: { warnings: string[] }) {
  return warnings.length ? <Notice type="warning">{warnings.join("\n")}</Notice> : null;
}

/** The user's text, and the stored object from which it was made. */
type Draft = { base: Json; text: string };

/**
 * Follows the object, whose resource version is `version`, until the user types. It keeps an unsaved edit while it is not shown,
 * and while the object does not exist: `kubectl replace --force` deletes it for a moment.
 */
export function Editor({ target, version, isShown }: { target: ObjectRef; version?: string; isShown: boolean }) {
  const isSecret = isKind(target.kind, secrets);
  const texts = useMemo(() => new ObjectText(isSecret), []);
  const [isMasked, setMasked] = useState(isSecret);
  const [draft, setDraft] = useState<Draft>();
  const [outcome, setOutcome] = useState<Outcome>();
  const { busy, error, run } = useAction();
  const mayUpdate = useAllowed({ ...target, verb: "update" }) && target.kind.verbs.includes("update");
  const url = objectPath(target);
  const loaded = usePoll({ key: isShown && version ? url : "", load: (signal) => loadStored(url, signal), interval: () => Infinity, trigger: version });
  // The response to a save is newer than what has been loaded, until that is loaded again.
  const [stored, setStored] = useState<Json>();
  useEffect(() => {
    if (loaded.value || !version) setStored(loaded.value?.object);
  }, [loaded.value, !version]);
  const storedText = useMemo(() => stored && texts.write(stored, isMasked), [stored, isMasked]);
  const close = () => setOutcome(undefined);
  // A text that cannot be read cannot change its form either.
  const mask = (masked: boolean) =>
    run(async () => {
      if (draft && masked !== isMasked) setDraft({ ...draft, text: texts.write(texts.read(draft.text), masked) });
      setMasked(masked);
    });
  useEffect(() => {
    if (isShown) return;
    close();
    mask(isSecret);
    setStored(undefined);
  }, [isShown]);
  if (!isShown || (!version && !draft)) return null;
  const shown = draft ?? (stored && { base: stored, text: storedText ?? "" });
  if (!shown) return loaded.error ? <Problem error={loaded.error} /> : <Loading />;

  const send = async (edit: Edit, reviewed?: Json) => {
    const next = await submit(target, edit, reviewed);
    setOutcome(next);
    if (next.type !== "saved") return;
    setStored(next.result);
    setDraft(undefined);
  };
  const resolve = (edit: Edit) => {
    setDraft({ base: edit.base, text: texts.write(edit.mine, isMasked) });
    return send(edit);
  };
  const type = (text: string) => {
    setDraft({ base: shown.base, text });
    close();
  };
  const display = (object: Json) => texts.write(editable(target, object), isMasked);
  const isOutdated = draft && stored && !isEqual(editable(target, draft.base), editable(target, stored));
  return (
    <>
      <YamlField value={shown.text} readOnly={!mayUpdate || busy} onInput={type} />
      <Problem error={error ?? loaded.error} />
      {isOutdated && <Notice type="warning">The object has changed since you began to edit it. Saving keeps those changes.</Notice>}
      {outcome?.type === "saved" && [<Notice type="success">Saved.</Notice>, <Warnings warnings={outcome.warnings} />]}
      <div class="mt-2 flex flex-wrap items-center gap-2">
        {mayUpdate && (
          <button type="button" class="btn btn-primary" disabled={busy || !draft} onClick={() => run(async () => send({ base: shown.base, mine: texts.read(shown.text) }))}>
            Review changes
          </button>
        )}
        {draft && (
          <button type="button" class="btn" disabled={busy} onClick={() => run(async () => setDraft(undefined))}>
            Discard changes
          </button>
        )}
        {isSecret && (
          <Checkbox checked={!isMasked} onChange={(shows) => mask(!shows)}>
            Show values
          </Checkbox>
        )}
      </div>
      {outcome?.type === "conflict" && <Conflicts target={target} outcome={outcome} display={display} send={resolve} onClose={close} />}
      {outcome?.type === "review" && <Review target={target} outcome={outcome} display={display} send={send} onClose={close} />}
    </>
  );
}

type DialogProps<Type> = {
  target: ObjectRef;
  outcome: Extract<Outcome, { type: Type }>;
  /** An object as it may be shown. */
  display: (object: Json) => string;
  send: (edit: Edit, reviewed?: Json) => Promise<void>;
  onClose: () => void;
};

function Conflicts({ target, outcome: { edit, current, conflicts }, display, send, onClose }: DialogProps<"conflict">) {
  const [keepsTheirs, setKeepsTheirs] = useState<string[]>([]);
  const resolved = rebase(target, edit, current, keepsTheirs).edit;
  const choose = (path: string, keeps: boolean) => setKeepsTheirs(keeps ? [...keepsTheirs, path] : keepsTheirs.filter((other) => other !== path));
  return (
    <Confirm title="Someone else has changed the same fields" verb="Review my version" action={() => send(resolved)} onClose={onClose}>
      <p>Nothing was saved. Their changes of other fields are kept. In these, your value replaces theirs, unless you select it:</p>
      {conflicts.map(({ path }) => (
        <Checkbox key={path} checked={keepsTheirs.includes(path)} onChange={(keeps) => choose(path, keeps)}>
          <span class="wrap-anywhere">Keep their {path}</span>
        </Checkbox>
      ))}
      <DiffView before={display(current)} after={display(resolved.mine)} />
    </Confirm>
  );
}

function Review({ target, outcome, display, send, onClose }: DialogProps<"review">) {
  const [base, current, result] = [outcome.edit.base, outcome.current, outcome.result].map(display);
  const save = result === current ? undefined : () => send(outcome.edit, outcome.current);
  return (
    <Confirm title={`Save ${target.kind.kind} ${target.name}?`} verb="Save" action={save} onClose={onClose}>
      <Warnings warnings={outcome.warnings} />
      <DiffView before={current} after={result} />
      {base !== current && (
        <>
          <Notice type="warning">Someone else has changed the object meanwhile. Your edit is not saved yet, and keeps their changes:</Notice>
          <DiffView before={base} after={current} />
        </>
      )}
    </Confirm>
  );
}
