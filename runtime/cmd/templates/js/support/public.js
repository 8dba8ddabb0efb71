// Serves the files of public/, which the build has put into the module.
import encodedFiles from "project:public";

const files = new Map();
for (const { path, base64, ...properties } of encodedFiles) {
  files.set(path, { ...properties, bytes: Uint8Array.fromBase64(base64) });
}

// Returns undefined if the request is not for such a file.
export function servePublicFile(request) {
  if (files.size === 0 || (request.method !== "GET" && request.method !== "HEAD")) return undefined;
  const file = find(new URL(request.url).pathname);
  if (!file) return undefined;
  if (request.headers.get("if-none-match")?.includes(file.etag)) {
    return new Response(null, { status: 304, headers: { etag: file.etag } });
  }
  return new Response(file.bytes, { headers: { "content-type": file.type, etag: file.etag } });
}

function find(encodedPath) {
  let path;
  try {
    path = decodeURIComponent(encodedPath);
  } catch {
    // No file has such a name, so the application decides.
    return undefined;
  }
  return files.get(path.endsWith("/") ? `${path}index.html` : path);
}
