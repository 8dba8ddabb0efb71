// Requests to the Kubernetes API, with the token that the user gave. The browser keeps the token until the tab is
// closed.

const KEY = "sampan-token";
const SIGN_OUT_KEY = "sampan-sign-out";
/** The number of objects in one page of a list. */
const PAGE = 500;

export type Json = { [key: string]: any };

/** A kind of objects, as in the API's discovery. */
export type Kind = {
  group: string;
  version: string;
  plural: string;
  kind: string;
  namespaced: boolean;
  verbs: string[];
  subresources: string[];
};

/** The address of one object. The namespace is empty for a kind that has none. */
export type ObjectRef = { kind: Kind; namespace: string; name: string };

export type Selectors = { labelSelector?: string; fieldSelector?: string };

/** An error response of the API. The code is 0 if there was no response. */
export class ApiError extends Error {
  constructor(
    readonly code: number,
    message: string,
    /** The `details` of the response's `Status`. */
    readonly details: Json = {},
  ) {
    super(message);
  }
}

export function hasCode(error: unknown, ...codes: number[]): error is ApiError {
  return error instanceof ApiError && codes.includes(error.code);
}

/** Whether the same request may succeed later: the server is unreachable or overloaded. */
export const isTransient = (error: unknown): boolean => hasCode(error, 0, 429, 502, 503);

export const session = {
  get token(): string {
    return sessionStorage.getItem(KEY) ?? "";
  },
  set token(token: string) {
    if (token) sessionStorage.setItem(KEY, token);
    else sessionStorage.removeItem(KEY);
  },
  /** Why the page has signed the user out; empty if the user has. */
  get signOutReason(): string {
    return sessionStorage.getItem(SIGN_OUT_KEY) ?? "";
  },
  /** Takes the token from the fragment of a link, the part after `#`, which browsers do not send to the server. */
  fromAddress(): boolean {
    const token = /^#token=([^&]+)$/.exec(location.hash)?.[1];
    if (!token) return false;
    session.token = decodeAddress(token);
    history.replaceState(null, "", location.pathname);
    return true;
  },
};

export function signOut(reason = "") {
  sessionStorage.clear();
  sessionStorage.setItem(SIGN_OUT_KEY, reason);
  location.reload();
}

/** Decodes a part of the page's address. One with a stray `%` stays as it is. */
export function decodeAddress(part: string): string {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}

type Options = { method?: string; accept?: string; type?: string; body?: string; signal?: AbortSignal };

/** Sends a request; throws an `ApiError` if the API returns an error. */
export async function send(path: string, options: Options = {}): Promise<Response> {
  const headers: Record<string, string> = { Accept: options.accept ?? "application/json" };
  // `fetch` would fail in the same way as for a server that is away.
  const [stray] = /[^ -~]/u.exec(session.token) ?? [];
  if (stray) throw new ApiError(401, `No token has the character ${stray}. Copy it again, without anything around it.`);
  if (session.token) headers.Authorization = `Bearer ${session.token}`;
  if (options.type) headers["Content-Type"] = options.type;
  const { method, body, signal } = options;
  const response = await fetch(path, { method, body, signal, headers, credentials: "omit", cache: "no-store" }).catch((error) => {
    if (signal?.aborted) throw signal.reason ?? error;
    throw new ApiError(0, "The server does not respond.");
  });
  if (response.ok) return response;
  throw errorOf(response.status, await response.text(), Number(response.headers.get("Retry-After")) || undefined);
}

/** The error for a response with this code and body. */
export function errorOf(code: number, text: string, retryAfterSeconds?: number): ApiError {
  let status: Json = {};
  try {
    status = JSON.parse(text) ?? {};
  } catch {
    // Not every error response is a Status object.
  }
  const message = status.message || text || `The server responds with ${code}.`;
  const explained = code === 401 ? `The token is wrong, or has expired (${message}).` : message;
  return new ApiError(code, explained, { retryAfterSeconds, ...status.details });
}

export async function get(path: string, signal?: AbortSignal): Promise<Json> {
  return (await send(path, { signal })).json();
}

export async function post(path: string, body: Json, signal?: AbortSignal): Promise<Json> {
  return (await send(path, { method: "POST", type: "application/json", body: JSON.stringify(body), signal })).json();
}

/** Sends a JSON merge patch, and returns the object as the API has stored it. */
export async function patch(path: string, body: Json): Promise<Json> {
  return (await send(path + query(MANAGER), { method: "PATCH", type: "application/merge-patch+json", body: JSON.stringify(body) })).json();
}

/** The query parameter that names this page in `managedFields`. */
export const MANAGER = { fieldManager: "sampan-ui" };

/** A URL's query with its `?`, without the parameters that are empty. */
export function query(parameters: Record<string, string | number | boolean | undefined>): string {
  const pairs = Object.entries(parameters).flatMap(([name, value]) => (value ? [`${name}=${encodeURIComponent(value)}`] : []));
  return pairs.length ? `?${pairs.join("&")}` : "";
}

/** A field selector for these values. Some names, such as those of roles, may contain its separators. */
export function selectFields(fields: Record<string, string>): string {
  return Object.entries(fields).map(([field, value]) => `${field}=${value.replace(/[\\,=]/g, "\\$&")}`).join(",");
}

/** The warnings in a response of the API. */
export function warnings(response: Response): string[] {
  const header = response.headers.get("Warning") ?? "";
  return [...header.matchAll(/299 \S+ "((?:[^"\\]|\\.)*)"/g)].map((match) => match[1].replace(/\\(.)/g, "$1"));
}

/** All kinds that can be listed. */
export async function discover(): Promise<Kind[]> {
  const accept = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
  const lists = await Promise.all(["/api", "/apis"].map(async (path) => (await send(path, { accept })).json()));
  const found: Kind[] = [];
  for (const group of lists.flatMap((list: Json) => list.items ?? [])) {
    const [version] = group.versions ?? [];
    for (const resource of version?.resources ?? []) {
      found.push({
        group: group.metadata?.name ?? "",
        version: version.version,
        plural: resource.resource,
        kind: resource.responseKind?.kind ?? resource.resource,
        namespaced: resource.scope === "Namespaced",
        verbs: resource.verbs ?? [],
        subresources: (resource.subresources ?? []).map((entry: Json) => entry.subresource),
      });
    }
  }
  return found.filter((kind) => kind.verbs.includes("list"));
}

/** The URL path of the objects of a kind, or of one object. */
export function path(kind: Kind, namespace = "", name = ""): string {
  const root = kind.group ? `/apis/${kind.group}/${kind.version}` : `/api/${kind.version}`;
  const within = kind.namespaced && namespace ? `/namespaces/${encodeURIComponent(namespace)}` : "";
  return `${root}${within}/${kind.plural}${name ? `/${encodeURIComponent(name)}` : ""}`;
}

export const objectPath = ({ kind, namespace, name }: ObjectRef) => path(kind, namespace, name);

/** Requests a list page by page, so that the server never holds all of it. */
export async function* pages(path: string, parameters: Json, options: Options = {}): AsyncGenerator<Json> {
  let next = "";
  do {
    const page: Json = await (await send(path + query({ ...parameters, limit: PAGE, continue: next }), options)).json();
    yield page;
    next = page.metadata?.continue ?? "";
  } while (next);
}

export async function list(path: string, selectors: Selectors, signal?: AbortSignal): Promise<Json[]> {
  const items: Json[] = [];
  for await (const page of pages(path, selectors, { signal })) items.push(...(page.items ?? []));
  return items;
}

/** Opens a WebSocket. A browser cannot set its headers, so a second subprotocol carries the token. */
export function openSocket(path: string, protocol: string): WebSocket {
  const bytes = new TextEncoder().encode(session.token);
  const token = btoa(String.fromCharCode(...bytes)).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
  const url = new URL(path, location.href);
  url.protocol = url.protocol.replace("http", "ws");
  const socket = new WebSocket(url, [protocol, ...(token ? [`base64url.bearer.authorization.k8s.io.${token}`] : [])]);
  socket.binaryType = "arraybuffer";
  return socket;
}
