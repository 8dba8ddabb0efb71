// Converts between FormData and bodies. The engine's own parser turns the bytes of a file into decimal digits.
import { getMultipartBoundary, parseMultipart } from "@remix-run/multipart-parser";

// As in Node.js, it is the application that limits the size of a body.
const NO_LIMITS = { maxFileSize: Infinity, maxParts: Infinity, maxTotalSize: Infinity };

export function decodeForm(bytes, contentType) {
  const type = contentType.split(";")[0].trim().toLowerCase();
  if (type === "application/x-www-form-urlencoded") return decodeUrlEncoded(bytes);
  if (type !== "multipart/form-data") throw new TypeError(`the Content-Type "${contentType}" is not that of a form`);
  try {
    return decodeMultipart(bytes, getMultipartBoundary(contentType));
  } catch (cause) {
    throw new TypeError("failed to parse the body as a form", { cause });
  }
}

function decodeUrlEncoded(bytes) {
  const form = new FormData();
  for (const [key, value] of new URLSearchParams(new TextDecoder().decode(bytes))) form.append(key, value);
  return form;
}

function decodeMultipart(bytes, boundary) {
  if (!boundary) throw new Error("the Content-Type has no boundary");
  const form = new FormData();
  for (const part of parseMultipart(bytes, { boundary, ...NO_LIMITS })) {
    if (part.name === undefined) throw new Error("a part has no name");
    const key = unescapeName(part.name);
    if (part.filename === undefined) {
      form.append(key, new TextDecoder().decode(part.bytes));
    } else {
      const type = part.headers["content-type"] ?? "text/plain";
      form.append(key, new File(part.content, unescapeName(part.filename), { type }));
    }
  }
  return form;
}

// Returns a Blob with the form's body, and its Content-Type.
export function encodeForm(form) {
  const boundary = `form-${crypto.randomUUID()}`;
  const parts = [];
  for (const [key, value] of form) {
    parts.push(`--${boundary}\r\nContent-Disposition: form-data; name="${escapeName(key)}"`);
    if (typeof value === "string") {
      parts.push("\r\n\r\n", value.replace(/\r\n|\r|\n/g, "\r\n"));
    } else {
      parts.push(`; filename="${escapeName(value.name)}"\r\n`);
      parts.push(`Content-Type: ${value.type || "application/octet-stream"}\r\n\r\n`, value);
    }
    parts.push("\r\n");
  }
  parts.push(`--${boundary}--\r\n`);
  return [new Blob(parts), `multipart/form-data; boundary=${boundary}`];
}

function escapeName(text) {
  return text.replace(/["\r\n]/g, encodeURIComponent);
}

function unescapeName(text) {
  return text.replace(/%(22|0D|0A)/gi, decodeURIComponent);
}
