// A shell in a container, over the same WebSocket protocol as kubectl: the first byte of a message is its channel.
import { FitAddon } from "@xterm/addon-fit";
import { Terminal } from "@xterm/xterm";
import { useEffect, useRef, useState } from "preact/hooks";
import { type Json, openSocket, path } from "./api";
import { pods } from "./kinds";
import { Problem, Select } from "./parts";
import { containerStatus, containersOf } from "./pod";

const INPUT = 0;
const OUTPUT = 1;
const ERRORS = 2;
const END = 3;
const SIZE = 4;

/** The terminal creates style sheets at run time; the page's policy allows only those with the page's nonce. */
function allowStyles() {
  const nonce = document.querySelector<HTMLMetaElement>("meta[name=style-nonce]")?.content ?? "";
  const make = Document.prototype.createElement;
  document.createElement = function (this: Document, name: string, options?: ElementCreationOptions) {
    const element = make.call(this, name, options);
    if (name === "style") element.nonce = nonce;
    return element;
  } as typeof make;
}
allowStyles();

/** Why a container has no shell; nothing while it runs. */
function absence(pod: Json, container: string): string | undefined {
  const { running, waiting, terminated } = containerStatus(pod, container)?.state ?? {};
  const reason = (waiting ?? terminated)?.reason ?? "not started";
  return running ? undefined : `A shell needs a running container, and ${container} does not run (${reason}). Its logs and events may say why.`;
}

export function Shell({ pod, isShown }: { pod: Json; isShown: boolean }) {
  const { namespace, name } = pod.metadata;
  const containers: string[] = containersOf(pod).map(({ name }) => name);
  const [container, setContainer] = useState(containers[0]);
  const [run, setRun] = useState(0);
  const [ended, setEnded] = useState("");
  const box = useRef<HTMLDivElement>(null);

  useEffect(() => {
    setEnded("");
    const terminal = new Terminal({ fontSize: 13, cursorBlink: true, scrollback: 5000 });
    const fit = new FitAddon();
    terminal.loadAddon(fit);
    terminal.open(box.current!);
    fit.fit();
    terminal.focus();
    const query = `command=sh&stdin=true&stdout=true&stderr=true&tty=true&container=${encodeURIComponent(container)}`;
    const socket = openSocket(`${path(pods, namespace, name)}/exec?${query}`, "v5.channel.k8s.io");
    const encoder = new TextEncoder();
    const write = (channel: number, text: string) => {
      if (socket.readyState !== WebSocket.OPEN) return;
      const bytes = encoder.encode(text);
      const message = new Uint8Array(bytes.length + 1);
      message[0] = channel;
      message.set(bytes, 1);
      socket.send(message);
    };
    const size = () => write(SIZE, JSON.stringify({ Width: terminal.cols, Height: terminal.rows }));
    socket.onopen = size;
    terminal.onData((text) => write(INPUT, text));
    terminal.onResize(size);
    // A hidden terminal has no width, and keeps its size.
    const watcher = new ResizeObserver(([{ contentRect }]) => contentRect.width && fit.fit());
    watcher.observe(box.current!);
    socket.onmessage = ({ data }) => {
      const bytes = new Uint8Array(data);
      const content = bytes.subarray(1);
      if (bytes[0] === OUTPUT || bytes[0] === ERRORS) terminal.write(content);
      if (bytes[0] === END) {
        const status = JSON.parse(new TextDecoder().decode(content));
        setEnded(status.status === "Success" ? "The shell has ended." : status.message);
      }
    };
    socket.onclose = () => setEnded((reason) => reason || "There is no connection to the container. The server or the pod's node may be offline.");
    return () => {
      watcher.disconnect();
      socket.onclose = null;
      socket.close();
      terminal.dispose();
    };
  }, [namespace, name, container, run]);
  useEffect(() => {
    if (isShown) box.current?.querySelector("textarea")?.focus();
  }, [isShown]);

  return (
    <div hidden={!isShown}>
      <div class="mb-2">
        {containers.length > 1 && <Select label="Container" options={containers} value={container} onSelect={setContainer} />}
      </div>
      <div ref={box} class="rounded-box h-[60dvh] overflow-hidden bg-black p-2" data-shell />
      {ended && (
        <div class="mt-2 flex items-center gap-2">
          <Problem error={absence(pod, container) ?? ended} />
          <button type="button" class="btn btn-sm" onClick={() => setRun(run + 1)}>
            Another one
          </button>
        </div>
      )}
    </div>
  );
}
