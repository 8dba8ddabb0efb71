// Sends a bundle to its Release. The browser streams the file from the disk: the page never reads it. An upload belongs
// to the page and not to a view, so it goes on while the user looks at something else.
import { ApiError, type Json, errorOf, get, hasCode, path, query, session } from "./api";
import { bytes } from "./figures";
import { releases } from "./kinds";
import { address } from "./parts";

/** The size of a file's beginning, which a server receives whole even if it refuses the request without reading it. */
const HEAD_SIZE = 32 * 1024;
export const UPLOAD_CHANGED = "sampan-upload-changed";
/** Stands for the Release that a bundle creates in a cluster that has none. */
export const FIRST_RELEASE = { metadata: { name: "-", uid: "first" } };

export type UploadOptions = { allowDowngrade: boolean; force: boolean };

export type Sending = { type: "sending"; file: string; sent: number; size: number; cancel: () => void };
/** `before` is the Release's status when the upload began. */
export type Accepted = { type: "accepted"; version: string | null; digest: string; before: Json; acceptedAt: number };
export type Upload = Sending | Accepted | { type: "ended"; message: string };

/** The latest upload to each Release, by the Release's UID. */
const uploads = new Map<string, Upload>();
const storageKey = (uid: string) => `sampan-upload-${uid}`;

/** An accepted upload is still known after the page has been loaded again. */
export function uploadOf({ metadata: { uid } }: Json): Upload | undefined {
  return uploads.get(uid) ?? JSON.parse(sessionStorage.getItem(storageKey(uid)) ?? "null") ?? undefined;
}

function publish(uid: string, upload: Upload) {
  uploads.set(uid, upload);
  if (upload.type === "accepted") sessionStorage.setItem(storageKey(uid), JSON.stringify(upload));
  dispatchEvent(new Event(UPLOAD_CHANGED));
}

/** Posts a body, and returns the response's JSON. `fetch` cannot report the progress of an upload. */
function postBody(url: string, body: Blob, signal: AbortSignal, onProgress: (sent: number) => void): Promise<Json> {
  return new Promise((resolve, reject) => {
    const request = new XMLHttpRequest();
    request.open("POST", url);
    request.setRequestHeader("Authorization", `Bearer ${session.token}`);
    request.setRequestHeader("Content-Type", "application/octet-stream");
    request.upload.onprogress = ({ loaded }) => onProgress(loaded);
    request.onabort = () => reject(signal.reason);
    request.onerror = () => reject(new ApiError(0, "The server does not respond."));
    request.onload = () => {
      if (request.status >= 300) return reject(errorOf(request.status, request.responseText));
      try {
        const accepted = JSON.parse(request.responseText);
        if (typeof accepted.digest === "string") return resolve(accepted);
      } catch {
        // A proxy may have responded with a page of its own.
      }
      reject(new Error(`The response (${request.status}) does not say that the bundle was accepted.`));
    };
    signal.addEventListener("abort", () => request.abort());
    request.send(body);
  });
}

/**
 * Sends the file. A browser may lose a refusal that comes while it is still sending, and report a broken connection
 * instead. Only the file's beginning is sent again then, which the server can refuse in the same way but cannot install.
 */
async function sendFile(url: string, file: File, signal: AbortSignal, onProgress: (sent: number) => void): Promise<Json> {
  let sent = 0;
  try {
    return await postBody(url, file, signal, (count) => onProgress((sent = count)));
  } catch (error) {
    if (!hasCode(error, 0)) throw error;
  }
  const broken =
    sent < file.size
      ? `The connection ended after ${bytes(sent)} of ${bytes(file.size)}, or the file could not be read. Try again.`
      : "The connection ended before the server responded. If the Release does not begin an update, try again.";
  if (file.size <= HEAD_SIZE) throw new Error(broken);
  try {
    return await postBody(url, file.slice(0, HEAD_SIZE), signal, () => {});
  } catch (error) {
    if (hasCode(error, 401, 403, 404, 503, 507)) throw error;
    // These two may also mean that the beginning is not the whole file, or that the server still has the first request.
    if (hasCode(error, 400, 409)) throw new Error(`${broken}\nTo the beginning of the file alone, the server responds: ${error.message}`);
    throw new Error(broken);
  }
}

/** Hands an upload to the Release that it has created, and shows that. */
async function openFirst(name: string, accepted: Accepted) {
  const { metadata } = await get(path(releases, "", name)).catch((error) => {
    throw new Error(`The bundle was accepted, and the Release ${name} shows its progress. ${error.message}`);
  });
  uploads.delete(FIRST_RELEASE.metadata.uid);
  publish(metadata.uid, accepted);
  // Other views may hold an edit.
  if (["", "#/", address.list(releases)].includes(location.hash)) location.hash = address.object(releases, "", name);
}

/** Uploads a bundle; `uploadOf` tells how that goes. */
export async function startUpload({ metadata: { name, uid }, status = {} }: Json, file: File, options: UploadOptions) {
  const abort = new AbortController();
  let isSent = false;
  const report = (sent: number) => {
    isSent = sent >= file.size;
    publish(uid, { type: "sending", file: file.name, sent, size: file.size, cancel: () => abort.abort() });
  };
  const askBeforeLeaving = (event: Event) => event.preventDefault();
  addEventListener("beforeunload", askBeforeLeaving);
  sessionStorage.removeItem(storageKey(uid));
  report(0);
  try {
    const response = await sendFile(`${path(releases, "", name)}/bundle${query(options)}`, file, abort.signal, report);
    const accepted: Accepted = { type: "accepted", version: response.version, digest: response.digest, before: status, acceptedAt: Date.now() };
    if (uid === FIRST_RELEASE.metadata.uid) await openFirst(response.name, accepted);
    else publish(uid, accepted);
  } catch (error) {
    const cancelled = isSent ? "The upload was cancelled after the whole file had been sent, so the server may still install it." : "The upload was cancelled.";
    publish(uid, { type: "ended", message: abort.signal.aborted ? cancelled : (error as Error).message });
  }
  removeEventListener("beforeunload", askBeforeLeaving);
}
