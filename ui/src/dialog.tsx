// Modal dialogs, which ask before an action.
import type { ComponentChildren } from "preact";
import { useEffect, useRef } from "preact/hooks";
import { useAction } from "./hooks";
import { Problem } from "./parts";

type DialogProps = { title: string; onClose: () => void; children?: ComponentChildren };

/** While `isBusy`, Escape does not close the dialog, which would hide how its action ends. */
export function Dialog({ title, onClose, isBusy, buttons, children }: DialogProps & { isBusy?: boolean; buttons: ComponentChildren }) {
  const dialog = useRef<HTMLDialogElement>(null);
  useEffect(() => dialog.current?.showModal(), []);
  return (
    <dialog ref={dialog} class="modal" aria-label={title} onClose={onClose} onCancel={(event) => isBusy && event.preventDefault()}>
      <div class="modal-box flex max-h-[90dvh] max-w-2xl flex-col gap-3 max-sm:p-4">
        <h2 class="text-lg font-semibold wrap-anywhere">{title}</h2>
        <div class="min-h-0 space-y-2 overflow-y-auto text-sm">{children}</div>
        <div class="flex justify-end gap-2">{buttons}</div>
      </div>
    </dialog>
  );
}

type ConfirmProps = DialogProps & {
  /** The text of the button that runs the action. */
  verb: string;
  colour?: "btn-primary" | "btn-error";
  /** The button is disabled without an action. The dialog stays open, and shows the error, if the action fails. */
  action?: () => Promise<unknown>;
};

export function Confirm({ title, verb, colour = "btn-primary", action, onClose, children }: ConfirmProps) {
  const { busy, error, run } = useAction();
  const buttons = (
    <>
      <button type="button" class="btn" disabled={busy} onClick={onClose}>
        Cancel
      </button>
      {/* The second half of a double click must not confirm what the first has asked. */}
      <button type="button" class={`btn ${colour}`} disabled={busy || !action} onClick={({ detail }) => detail < 2 && action && run(action)}>
        {verb}
      </button>
    </>
  );
  return (
    <Dialog title={title} onClose={onClose} isBusy={busy} buttons={buttons}>
      <Problem error={error} />
      {children}
    </Dialog>
  );
}
