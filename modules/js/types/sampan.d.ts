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
  /** The export `schedules`: a handler for each cron expression, in the zone of `TZ` or of a leading `CRON_TZ=ZONE`. */
  export type Schedules = Record<string, (time: Date) => unknown>;
  /** The export `http`. */
  export type Http = (request: Request) => Response | Promise<Response>;

  /** The export `will`, which the broker publishes when the script's connection ends. */
  export interface Will extends PublishOptions {
    topic: string;
    /** A string, bytes, or any other value as JSON. */
    payload?: unknown;
  }
  /** The export `birth`, which is published on each connection. */
  export type Birth = Will;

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

  /** An integer is a bigint only if a number cannot hold it. */
  export type SqlValue = string | number | bigint | Uint8Array | null;

  export interface Database {
    /** Runs one statement, with a parameter for each `?`, and returns its rows. */
    execute(statement: string, parameters?: readonly (SqlValue | boolean | Bytes)[]): Record<string, any>[];
    /** The same for a result of any size, whose rows are read one after the other. */
    iterate(statement: string, parameters?: readonly (SqlValue | boolean | Bytes)[]): IterableIterator<Record<string, any>>;
    /** Commits what `work` executes, or nothing if it throws. It cannot be async. */
    transaction<T>(work: () => T): T;
  }

  export const sqlite: {
    /** The default name is "default". */
    open(name?: string): Database;
  };
  export const problems: {
    /** Shows a problem in the pod's condition and events, until it is cleared. The reason is a word such as SensorSilent. */
    report(reason: string, message: string, options?: { cause?: "settings" | "peer" | "other" }): void;
    clear(reason: string): void;
  };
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
type BodyInit = string | Bytes | URLSearchParams | FormData | Blob | null;

type ConsoleWriter = "debug" | "log" | "info" | "warn" | "error" | "trace" | "dirxml" | "group" | "groupCollapsed";
declare const console: Record<ConsoleWriter, (...values: unknown[]) => void> &
  Record<"count" | "countReset" | "time" | "timeEnd", (label?: string) => void> & {
    assert(condition?: unknown, ...values: unknown[]): void;
    dir(value: unknown): void;
    table(rows: unknown, columns?: string[]): void;
    timeLog(label?: string, ...values: unknown[]): void;
    groupEnd(): void;
    clear(): void;
  };
declare const performance: { now(): number };

declare function setTimeout<A extends unknown[]>(callback: (...values: A) => unknown, milliseconds?: number, ...values: A): number;
declare function setInterval<A extends unknown[]>(callback: (...values: A) => unknown, milliseconds?: number, ...values: A): number;
declare function clearTimeout(timer: number | undefined): void;
declare function clearInterval(timer: number | undefined): void;
declare function queueMicrotask(callback: () => void): void;
declare function structuredClone<T>(value: T, options?: { transfer?: ArrayBuffer[] }): T;
declare function atob(base64: string): string;
declare function btoa(binary: string): string;
declare function fetch(input: string | URL | Request, init?: RequestInit): Promise<Response>;

declare class DOMException extends Error {
  constructor(message?: string, name?: string);
}

type Named<Name> = Name | { name: Name };
type HashName = "SHA-1" | "SHA-256" | "SHA-384" | "SHA-512";

declare class CryptoKey {
  private constructor();
  readonly type: "secret";
  readonly extractable: boolean;
  readonly algorithm: { name: "HMAC"; hash: { name: HashName }; length: number };
  readonly usages: ("sign" | "verify")[];
}

declare const crypto: {
  getRandomValues<T extends ArrayBufferView>(integers: T): T;
  randomUUID(): string;
  subtle: {
    digest(algorithm: Named<HashName>, data: Bytes): Promise<ArrayBuffer>;
    importKey(
      format: "raw",
      key: Bytes,
      algorithm: { name: "HMAC"; hash: Named<HashName> },
      extractable: boolean,
      usages: ("sign" | "verify")[],
    ): Promise<CryptoKey>;
    sign(algorithm: Named<"HMAC">, key: CryptoKey, data: Bytes): Promise<ArrayBuffer>;
    verify(algorithm: Named<"HMAC">, key: CryptoKey, signature: Bytes, data: Bytes): Promise<boolean>;
  };
};

declare class Blob {
  constructor(parts?: (string | Bytes | Blob)[], options?: { type?: string });
  readonly size: number;
  readonly type: string;
  slice(start?: number, end?: number, type?: string): Blob;
  bytes(): Promise<Uint8Array>;
  arrayBuffer(): Promise<ArrayBuffer>;
  text(): Promise<string>;
}

declare class File extends Blob {
  constructor(parts: (string | Bytes | Blob)[], name: string, options?: { type?: string; lastModified?: number });
  readonly name: string;
  readonly lastModified: number;
}

declare class FormData {
  append(name: string, value: string | Blob, fileName?: string): void;
  set(name: string, value: string | Blob, fileName?: string): void;
  get(name: string): string | File | null;
  getAll(name: string): (string | File)[];
  has(name: string): boolean;
  delete(name: string): void;
  forEach(visit: (value: string | File, name: string) => void): void;
  entries(): IterableIterator<[string, string | File]>;
  keys(): IterableIterator<string>;
  values(): IterableIterator<string | File>;
  [Symbol.iterator](): IterableIterator<[string, string | File]>;
}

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
  blob(): Promise<Blob>;
  formData(): Promise<FormData>;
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
