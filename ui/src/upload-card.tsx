// The card with which a user uploads a bundle, and then follows it until it runs or has failed.
import { useEffect, useRef, useState } from "preact/hooks";
import type { Json } from "./api";
import { bytes } from "./figures";
import { useClock, useEvent, useWatch } from "./hooks";
import { releases } from "./kinds";
import { Button, Card, Checkbox, Notice, Problem } from "./parts";
import { useAllowed } from "./permissions";
import { type Progress, progressOf } from "./release-progress";
import { type Accepted, FIRST_RELEASE, type Sending, UPLOAD_CHANGED, startUpload, uploadOf } from "./upload";

/** The milliseconds for which a status that says the same as before the upload is taken to be older than the upload. */
const INTAKE_TIME = 30_000;
const WAITING: Progress = { state: "Pending", message: "Waiting for the server" };

/** Nothing for a user who may not upload. */
export function UploadCard({ release }: { release: Json }) {
  const target = { kind: releases, name: release.metadata.name };
  const mayUpload = useAllowed({ ...target, verb: "create", subresource: "bundle" });
  const mayOverride = useAllowed({ ...target, verb: "update" });
  const [file, setFile] = useState<File>();
  const [allowDowngrade, setAllowDowngrade] = useState(false);
  const [force, setForce] = useState(false);
  useEvent(UPLOAD_CHANGED);
  const upload = uploadOf(release);
  if (!mayUpload && !upload) return null;
  const isSending = upload?.type === "sending";
  const start = () => {
    if (file) startUpload(release, file, { allowDowngrade, force });
    // An exception holds for one upload only.
    setAllowDowngrade(false);
    setForce(false);
  };
  return (
    <Card title={release === FIRST_RELEASE ? "Install an application" : "Update"}>
      <div class="flex flex-wrap gap-2">
        <input
          type="file"
          class="file-input file-input-sm w-full sm:w-96"
          aria-label="Bundle"
          disabled={isSending}
          onChange={(event) => setFile(event.currentTarget.files?.[0])}
        />
        <button type="button" class="btn btn-sm btn-primary" disabled={!file || isSending} onClick={start}>
          Upload and install
        </button>
      </div>
      {mayOverride && !isSending && release !== FIRST_RELEASE && (
        <div class="flex flex-wrap gap-x-6 gap-y-2">
          <Checkbox checked={allowDowngrade} onChange={setAllowDowngrade}>
            Allow a version that is not newer
          </Checkbox>
          <Checkbox checked={force} onChange={setForce}>
            Allow any version, also one that has failed here
          </Checkbox>
        </div>
      )}
      {upload?.type === "sending" && <Transfer upload={upload} />}
      {upload?.type === "ended" && <Problem error={upload.message} />}
      {upload?.type === "accepted" && <Installation key={upload.acceptedAt} name={target.name} upload={upload} />}
    </Card>
  );
}

function Transfer({ upload: { file, sent, size, cancel } }: { upload: Sending }) {
  return (
    <div class="flex items-end gap-3 text-sm">
      <div class="min-w-0 grow wrap-anywhere">
        {sent < size ? `Sending ${file}: ${bytes(sent)} of ${bytes(size)}` : `The server is checking ${file}.`}
        <progress class="progress progress-primary" aria-label="Upload" value={sent} max={size || 1} />
      </div>
      <Button onClick={cancel}>Cancel</Button>
    </div>
  );
}

/** What has become of an accepted bundle. It has its own watch, because the view's may be older than the response. */
function useProgress(name: string, { digest, before, acceptedAt }: Accepted): Progress {
  const { items } = useWatch({ kind: releases, namespace: "", name });
  const hasChanged = useRef(false);
  useClock(1000);
  if (!items) return WAITING;
  const progress = progressOf(items[0]?.status ?? {}, digest);
  // The outcome of an earlier attempt with this bundle is not the outcome of this one.
  hasChanged.current ||= progress.state === "Pending" || JSON.stringify(progress) !== JSON.stringify(progressOf(before, digest));
  return hasChanged.current || Date.now() - acceptedAt > INTAKE_TIME ? progress : WAITING;
}

function Installation({ name, upload }: { name: string; upload: Accepted }) {
  const { state, message = "" } = useProgress(name, upload);
  const [steps, setSteps] = useState<string[]>([]);
  useEffect(() => {
    if (state !== "Pending" || message === WAITING.message) return;
    const phase = message.split(":")[0];
    setSteps((earlier) => (earlier.at(-1) === phase ? earlier : [...earlier, phase]));
  }, [state, message]);
  const subject = upload.version ? `Version ${upload.version}` : "The bundle";
  return (
    <div class="text-sm wrap-anywhere" data-installation>
      <ol class="list-inside list-decimal">
        <li>{subject} was accepted.</li>
        {steps.map((step, at) => (
          <li>{at === steps.length - 1 && state === "Pending" && message.startsWith(step) ? message : step}</li>
        ))}
      </ol>
      {state === "Pending" && (
        <div class="mt-2 flex items-center gap-2">
          <span class="loading loading-spinner loading-xs shrink-0" />
          {steps.length ? "The update is not complete yet. It goes on if you close this page." : WAITING.message}
        </div>
      )}
      {state === "Ready" && <Notice type="success">{`${subject} runs and is ready.`}</Notice>}
      {state === "Unready" && <Notice type="warning">{`${subject} is installed, but not ready: ${message}`}</Notice>}
      {state === "Failed" && <Problem error={`${subject} has failed: ${message}`} />}
      {state === "Absent" && <Notice type="warning">{`${subject} does not run: it was refused, or another has replaced it.`}</Notice>}
    </div>
  );
}
