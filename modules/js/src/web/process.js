// The part of Node.js' `process` that concerns a container: its variables, its output, its exit, and the request to stop.
({ host, isBytes, toBytes }) => {
  const fields = host("environment");
  const env = Object.fromEntries(fields.flatMap((name, at) => (at % 2 ? [] : [[name, fields[at + 1]]])));
  /** The listeners of each event. */
  const listeners = new Map();

  const openOutput = (descriptor) => ({
    write(data, ...rest) {
      host("print", descriptor, isBytes(data) ? toBytes(data) : `${data}`);
      if (typeof rest.at(-1) === "function") queueMicrotask(rest.at(-1));
      return true;
    },
  });

  const process = {
    env,
    stdout: openOutput(1),
    stderr: openOutput(2),
    exitCode: undefined,
    exit(code = process.exitCode) {
      host("exit", Number(code ?? 0) & 255);
      // The engine interrupts this in a way that no script can catch.
      for (;;);
    },
    nextTick: (callback, ...values) => queueMicrotask(() => callback(...values)),
    on(event, listener) {
      listeners.set(event, [...(listeners.get(event) ?? []), listener]);
      return process;
    },
    off(event, listener) {
      listeners.set(event, (listeners.get(event) ?? []).filter((other) => other !== listener));
      return process;
    },
  };
  // A container is asked to stop only once.
  process.once = process.on;

  const terminate = () => Promise.all((listeners.get("SIGTERM") ?? []).map((listener) => listener("SIGTERM")));

  return { process, terminate };
};
