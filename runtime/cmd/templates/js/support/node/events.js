// node:events: the polyfill's class, which older packages can also call as a function.
import { callableEmitter } from "@bytecodealliance/jco-std/wasi/0.2.x/node/24.x.x/stream/emitter";
import Emitter from "unenv/node/events";

export * from "unenv/node/events";

export const EventEmitter = callableEmitter(Emitter);
export const { setMaxListeners, listenerCount } = Emitter;

Object.defineProperty(Emitter, "EventEmitter", { value: EventEmitter, enumerable: true });

export default EventEmitter;
