// What a script of the image sampan/js can use. The globals of the web come from TypeScript's library "webworker".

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

  export interface TlsOptions {
    /** The name that the server's certificate must have. The default is the host's. */
    servername?: string;
    /** The trusted CAs, and the client's certificate with its key, in PEM. */
    ca?: string | Bytes;
    cert?: string | Bytes;
    key?: string | Bytes;
    alpn?: string;
    /** With false, anybody on the way can read the connection. */
    rejectUnauthorized?: boolean;
  }

  export interface Socket {
    /** The next bytes, or null at the end. Only one read can be in progress. */
    read(): Promise<Uint8Array | null>;
    write(data: string | Bytes): Promise<void>;
    startTls(options?: TlsOptions): Promise<void>;
    /** Tells the peer that nothing more is written. */
    end(): Promise<void>;
    close(): void;
    /** Probes the peer after so many milliseconds of silence, or with 0 never. */
    setKeepAlive(milliseconds: number): void;
    /** After `unref`, a job does not wait for the socket's reads. */
    ref(): void;
    unref(): void;
  }

  export function connect(options: { hostname: string; port: number; tls?: boolean | TlsOptions; signal?: AbortSignal }): Promise<Socket>;

  type Bytes = ArrayBuffer | ArrayBufferView;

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

declare namespace NodeJS {
  interface ProcessEnv {
    [name: string]: string | undefined;
  }
  interface Process {
    env: ProcessEnv;
    exit(code?: number): never;
    on(event: "SIGTERM", listener: () => unknown): this;
  }
}
declare var process: NodeJS.Process;

/** The first goes into the response, and the second is the script's side. */
declare class WebSocketPair {
  0: object;
  1: WebSocket;
}

interface ResponseInit {
  webSocket?: object | null;
}
