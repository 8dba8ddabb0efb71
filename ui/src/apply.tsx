// The view "Apply YAML". A change of an existing object is shown first.
import { useMemo, useState } from "preact/hooks";
import { type Change, type Entry, type Result, applyAll, preview, split } from "./applying";
import { Confirm } from "./dialog";
import { DiffView } from "./diff-view";
import { ObjectText } from "./edit";
import { Warnings, YamlField } from "./editor";
import { useAction } from "./hooks";
import { Checkbox, Notice, Problem } from "./parts";

function ChangeView({ title, change: { before, after, isSecret, overrides } }: { title: string; change: Change }) {
  const [showsValues, setShowsValues] = useState(false);
  const texts = useMemo(() => new ObjectText(isSecret), []);
  return (
    <>
      <h3 class="font-medium">{title}</h3>
      {overrides.length > 0 && <Notice type="warning">{["Another program has set these fields, and may set them again:", ...overrides].join("\n")}</Notice>}
      <DiffView before={texts.write(before, !showsValues)} after={texts.write(after, !showsValues)} />
      {isSecret && (
        <Checkbox checked={showsValues} onChange={setShowsValues}>
          Show values
        </Checkbox>
      )}
    </>
  );
}

/** `onApplied` lets the page find the kinds of new definitions. */
export function Apply({ namespace, onApplied }: { namespace: string; onApplied: () => void }) {
  const [text, setText] = useState("");
  const [review, setReview] = useState<Entry[]>();
  const [results, setResults] = useState<Result[]>([]);
  const { busy, error, run } = useAction();
  const apply = async (entries: Entry[]) => {
    setReview(undefined);
    for await (const result of applyAll(entries, namespace)) setResults((earlier) => [...earlier, result]);
    onApplied();
  };
  const start = async () => {
    setResults([]);
    const entries = await preview(split(text), namespace);
    if (!entries.length) throw new Error("The text has no object.");
    if (entries.some(({ change }) => change)) setReview(entries);
    else await apply(entries);
  };
  const messages = (haveFailed: boolean) => results.flatMap(({ message, hasFailed = false }) => (hasFailed === haveFailed ? [message] : [])).join("\n");
  return (
    <>
      <h1 class="mb-2 text-lg font-semibold">Apply YAML</h1>
      <YamlField value={text} onInput={setText} />
      <Problem error={error ?? messages(true)} />
      {messages(false) && <Notice type="success">{messages(false)}</Notice>}
      <Warnings warnings={results.flatMap(({ warnings = [] }) => warnings)} />
      <button type="button" class="btn btn-primary mt-2" disabled={busy || !text.trim()} onClick={() => run(start)}>
        Apply
      </button>
      {review && (
        <Confirm title="Change existing objects?" verb="Apply" action={() => run(() => apply(review))} onClose={() => setReview(undefined)}>
          <Problem error={review.flatMap(({ title, error }) => (error ? [`${title} will not be applied: ${error}`] : [])).join("\n")} />
          <Warnings warnings={review.flatMap(({ title, isUnseen }) => (isUnseen ? [`${title} needs its new definition, so its changes cannot be shown.`] : []))} />
          {review.map(({ title, change }) => change && <ChangeView title={title} change={change} />)}
        </Confirm>
      )}
    </>
  );
}
