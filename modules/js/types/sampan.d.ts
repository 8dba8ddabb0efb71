// What a script of the image sampan/js can use. These declarations replace TypeScript's library "dom".

declare module "sampan" {
  /** What only MQTT 5 transmits. */
  export interface Properties {
    /** The seconds after which the message is no longer delivered. */
    expiry?: number;
    contentType?: string;
    responseTopic?: string;
    correlationData?: Uint8Array;
    userProperties?: Record<string, string>;
  }

  export interface Message extends Properties {
    topic: string;
    payload: Uint8Array;
    qos: 0 | 1;
    /** Whether the broker has kept it from before the subscription. */
    retain: boolean;
    userProperties: Record<string, string>;
    text(): string;
    json(): any;
  }

  export interface PublishOptions extends Properties {
    /** The default is 1. */
    qos?: 0 | 1 | 2;
    retain?: boolean;
  }

  /** The export `messages`: a handler for each topic filter. */
  export type Messages = Record<string, (message: Message) => unknown>;
  /** The export `schedules`: a handler for each cron expression, in UTC. */
  export type Schedules = Record<string, (time: Date) => unknown>;
  /** The export `http`. */
  export type Http = (request: Request) => Response | Promise<Response>;

  /** Sends a string, bytes, or any other value as JSON. Resolves when the message is in the outbox. */
  export function publish(topic: string, payload?: unknown, options?: PublishOptions): Promise<void>;

  /** A write is on the disk when it returns. */
  export interface Store {
    /** The value that `set` has stored, or undefined. */
    get(key: string): any;
    /** Stores a value as JSON. */
    set(key: string, value: unknown): void;
    getBytes(key: string): Uint8Array | undefined;
    setBytes(key: string, bytes: Bytes): void;
    delete(key: string): void;
    keys(): string[];
    /** Adds an integer, by default 1, to a counter, and returns the sum. `get` cannot read a counter. */
    increment(key: string, by?: number): number;
    /** The store of another name. */
    open(name: string): Store;
  }

  export const store: Store;
  export const config: {
    /** The file of that name in /etc/config, or else the environment variable. */
    get(key: string): string | undefined;
  };
}

declare module "*.html" { const text: string; export default text; }
declare module "*.css" { const text: string; export default text; }
declare module "*.svg" { const text: string; export default text; }
declare module "*.csv" { const text: string; export default text; }
declare module "*.txt" { const text: string; export default text; }

type Bytes = ArrayBuffer | ArrayBufferView;
type Pairs = Record<string, string> | Iterable<readonly string[]>;
type BodyInit = string | Bytes | URLSearchParams | null;

declare const console: Record<"debug" | "log" | "info" | "warn" | "error", (...values: unknown[]) => void>;
declare const performance: { now(): number };

declare function setTimeout<A extends unknown[]>(callback: (...values: A) => unknown, milliseconds?: number, ...values: A): number;
declare function setInterval<A extends unknown[]>(callback: (...values: A) => unknown, milliseconds?: number, ...values: A): number;
declare function clearTimeout(timer: number | undefined): void;
declare function clearInterval(timer: number | undefined): void;
declare function queueMicrotask(callback: () => void): void;
declare function atob(base64: string): string;
declare function btoa(binary: string): string;
declare function fetch(input: string | URL | Request, init?: RequestInit): Promise<Response>;

declare class TextEncoder {
  encode(text?: string): Uint8Array;
}

declare class TextDecoder {
  constructor(label?: "utf-8" | "utf8", options?: { fatal?: boolean; ignoreBOM?: boolean });
  decode(bytes?: Bytes): string;
}

interface NamesAndValues extends Iterable<[string, string]> {
  append(name: string, value: string): void;
  set(name: string, value: string): void;
  get(name: string): string | null;
  has(name: string): boolean;
  delete(name: string): void;
  forEach(visit: (value: string, name: string) => void): void;
  entries(): IterableIterator<[string, string]>;
  keys(): IterableIterator<string>;
  values(): IterableIterator<string>;
}

interface Headers extends NamesAndValues {}
declare class Headers {
  constructor(init?: Pairs);
  getSetCookie(): string[];
}

interface URLSearchParams extends NamesAndValues {}
declare class URLSearchParams {
  constructor(init?: string | Pairs);
  readonly size: number;
  getAll(name: string): string[];
  sort(): void;
}

declare class URL {
  static canParse(url: string, base?: string | URL): boolean;
  constructor(url: string | URL, base?: string | URL);
  href: string;
  protocol: string;
  username: string;
  password: string;
  host: string;
  hostname: string;
  port: string;
  pathname: string;
  search: string;
  hash: string;
  readonly origin: string;
  readonly searchParams: URLSearchParams;
}

interface Body {
  readonly headers: Headers;
  /** The whole content, not a stream. */
  readonly body: string | Uint8Array | null;
  bytes(): Promise<Uint8Array>;
  arrayBuffer(): Promise<ArrayBuffer>;
  text(): Promise<string>;
  json(): Promise<any>;
}

interface RequestInit {
  method?: string;
  headers?: Pairs;
  body?: BodyInit;
  redirect?: "follow" | "manual" | "error";
  signal?: AbortSignal;
}

interface Request extends Body {}
declare class Request {
  constructor(input: string | URL | Request, init?: RequestInit);
  readonly url: string;
  readonly method: string;
  clone(): Request;
}

interface ResponseInit {
  status?: number;
  headers?: Pairs;
}

interface Response extends Body {}
declare class Response {
  static json(value: unknown, init?: ResponseInit): Response;
  static redirect(location: string | URL, status?: number): Response;
  constructor(body?: BodyInit, init?: ResponseInit);
  readonly status: number;
  /** Empty for a response of `fetch`. */
  readonly statusText: string;
  readonly ok: boolean;
  readonly url: string;
  readonly redirected: boolean;
  clone(): Response;
}

declare class AbortSignal {
  static timeout(milliseconds: number): AbortSignal;
  private constructor();
  readonly aborted: boolean;
  readonly reason: any;
  throwIfAborted(): void;
  addEventListener(type: "abort", listener: () => void): void;
  removeEventListener(type: "abort", listener: () => void): void;
}

declare class AbortController {
  readonly signal: AbortSignal;
  abort(reason?: unknown): void;
}
