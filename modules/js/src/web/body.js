// The content of requests and responses. It is null, a string, bytes, a Reader, or a ReadableStream. A stream is made only for a script
// that asks for one, because streams cost far more than the rest of a request.
({ host, io, isBytes, toBytes, encode, limits, library }) => {
  /** Closes the channels of bodies that nobody can read any more. */
  const abandoned = new FinalizationRegistry((channel) => host("close", channel));
  /** What each stream that stands for other content would read, and whether that has begun. */
  const origins = new WeakMap();

  /** A body that comes in pieces. `read(isTimed)` resolves to bytes, or to undefined at the end. */
  class Reader {
    /** Whether it is a client's, so that its size is that client's fault. */
    isOfClient = false;
    constructor(read, cancel) {
      this.read = read;
      this.cancel = cancel;
    }
  }

  class TooLargeError extends RangeError {}

  /** The body of a response to `fetch`. `onEnd` is called once its channel is closed. */
  function readResponse(channel, signal, onEnd) {
    const close = () => {
      host("close", channel);
      onEnd();
    };
    const read = async (isTimed) => {
      const [bytes] = await io(channel, "read", Number(isTimed)).catch((error) => {
        onEnd();
        throw signal?.aborted ? signal.reason : error;
      });
      if (!bytes) close();
      return bytes;
    };
    const reader = new Reader(read, close);
    abandoned.register(reader, channel);
    return reader;
  }

  const isStream = (content) => content?.[Symbol.toStringTag] === "ReadableStream";
  // The polyfill has no public way to tell this.
  const isDisturbed = (stream) => origins.get(stream)?.isTouched ?? stream._disturbed;

  function toReader(content) {
    if (content instanceof Reader) return content;
    let rest = typeof content === "string" ? encode(content) : content;
    const read = async () => {
      const bytes = rest?.length ? rest : undefined;
      rest = undefined;
      return bytes;
    };
    return new Reader(read, () => {});
  }

  function toStream(content) {
    const origin = { content, isTouched: false };
    let reader;
    const touch = () => {
      origin.isTouched = true;
      // The script may change a piece, which must not change a clone's content.
      return (reader ??= toReader(isBytes(content) ? content.slice() : content));
    };
    const pull = async (controller) => {
      const bytes = await touch().read(false);
      if (bytes) controller.enqueue(bytes);
      else controller.close();
    };
    const stream = new (library("streams").ReadableStream)({ pull, cancel: () => touch().cancel() }, { highWaterMark: 0 });
    origins.set(stream, origin);
    return stream;
  }

  /** Locks a stream, and returns its content as anything but a stream. */
  function unwrap(stream) {
    const reader = stream.getReader();
    const origin = origins.get(stream);
    if (origin?.isTouched === false) {
      origin.isTouched = true;
      return origin.content;
    }
    const read = async () => {
      const { done, value } = await reader.read();
      if (done) return undefined;
      if (value instanceof Uint8Array) return value;
      const error = new TypeError("a body's stream must yield a Uint8Array: use a TextEncoder");
      reader.cancel(error).catch(() => {});
      throw error;
    };
    return new Reader(read, (reason) => void reader.cancel(reason).catch(() => {}));
  }

  /** Two copies of the content. */
  function split(content) {
    const origin = isStream(content) ? origins.get(content) : { content };
    if (origin && !origin.isTouched && !(origin.content instanceof Reader)) return [content, origin.content];
    return (isStream(content) ? content : toStream(content)).tee();
  }

  /** The content for what a script gives as a body, and its default type. */
  function extract(value) {
    if (typeof value === "string") return [value, "text/plain;charset=UTF-8"];
    // The script may use its buffer again at once.
    if (isBytes(value)) return [toBytes(value).slice()];
    // The tag is checked, because instanceof would compile a library for each body.
    const tag = value[Symbol.toStringTag];
    if (tag === "ReadableStream") {
      if (value.locked || isDisturbed(value)) throw new TypeError("the body's stream is already in use");
      return [value];
    }
    if (tag === "Blob" || tag === "File" || tag === "FormData") return library("form").toBody(value);
    if (tag === "URLSearchParams") return [`${value}`, "application/x-www-form-urlencoded;charset=UTF-8"];
    if (`${value}` === "[object Object]") throw new TypeError("a body must be a string or bytes: use JSON.stringify() or Response.json()");
    return extract(`${value}`);
  }

  /** Reads all pieces. */
  async function collect(reader) {
    const pieces = [];
    let length = 0;
    for (let piece; (piece = await reader.read(true)); ) {
      length += piece.length;
      if (length > limits.whole) {
        const type = reader.isOfClient ? TooLargeError : RangeError;
        const error = new type(`the body is larger than the limit of ${limits.whole} bytes: read it as a stream`);
        reader.cancel(error);
        throw error;
      }
      pieces.push(piece);
    }
    const bytes = new Uint8Array(length);
    pieces.reduce((at, piece) => (bytes.set(piece, at), at + piece.length), 0);
    return bytes;
  }

  /** The content itself if one call of the host takes it, or else a Reader. The headers then get its length, if that is known. */
  function prepare(content, headers) {
    if (content instanceof Reader) return content;
    // A character takes up to three bytes.
    if (typeof content === "string" && content.length * 3 > limits.unstreamed) content = encode(content);
    if (content === null || content.length <= limits.unstreamed) return content ?? "";
    headers.set("content-length", content.length);
    return toReader(content);
  }

  return { Reader, TooLargeError, readResponse, isStream, isDisturbed, toReader, toStream, unwrap, split, extract, collect, prepare };
};
