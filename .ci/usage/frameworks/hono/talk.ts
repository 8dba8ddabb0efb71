// A client of the WebSocket /sockets/echo. The application uses it, and so does the scenario from outside.
export function talk(url: string) {
  const socket = new WebSocket(url);
  socket.binaryType = "arraybuffer";
  const received: unknown[] = [];
  const bytes = Uint8Array.from({ length: 100_000 }, (_, at) => at);
  const isEcho = (data: Uint8Array) => data.length === bytes.length && data.every((byte, at) => byte === bytes[at]);
  socket.onopen = () => ["zwölf", "", bytes, "leave"].forEach((message) => socket.send(message));
  socket.onmessage = ({ data }) => received.push(typeof data === "string" ? data : isEcho(new Uint8Array(data)));
  return new Promise<object>((resolve) => (socket.onclose = ({ code, reason, wasClean }) => resolve([received, code, reason, wasClean])));
}
