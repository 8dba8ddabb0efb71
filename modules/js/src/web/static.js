// Serves a project's static files. The build lists them in static.json, each under its path in a URL.
({ host, decode, limits, library }) => {
  const PIECE_BYTES = 64 << 10;

  const { Headers } = library("headers");
  const { Reader } = library("body");
  const { toResponse } = library("http");

  const list = host("file", "static.json", 0, limits.whole);
  const files = new Map(list ? Object.entries(JSON.parse(decode(list))) : []);

  function readAt(file, offset, length) {
    const bytes = host("file", file, offset, length);
    if (!bytes) throw new Error(`static.json names ${file}, which does not exist`);
    return bytes;
  }

  function read(file, size) {
    if (size <= PIECE_BYTES) return readAt(file, 0, size);
    let offset = 0;
    const next = async () => {
      const bytes = readAt(file, offset, PIECE_BYTES);
      offset += bytes.length;
      return bytes.length ? bytes : undefined;
    };
    return new Reader(next, () => {});
  }

  function pathOf(url) {
    const start = url.indexOf("/", "http://".length);
    const end = url.indexOf("?", start);
    const path = url.slice(start, end < 0 ? undefined : end);
    try {
      return decodeURIComponent(path);
    } catch {
      return undefined;
    }
  }

  /** The response for a request, if that is for a file. */
  function find(request) {
    const { method } = request;
    const found = (method === "GET" || method === "HEAD") && files.get(pathOf(request.url));
    if (!found) return undefined;
    const { file, type, etag, size } = found;
    const headers = new Headers({ "content-type": type, "content-length": size, etag });
    if (request.headers.get("if-none-match")?.includes(etag)) return toResponse(304, new Headers({ etag }), null);
    return toResponse(200, headers, method === "HEAD" ? null : read(file, size));
  }

  return { find: files.size ? find : undefined };
};
