// The build for CommonJS uses these in place of the globals. Jest loads that build into a sandbox, where
// jsdom hides some of Node's globals, and fake timers would stop retries and renewals.

import { runInThisContext } from "node:vm";

const main = runInThisContext("globalThis") as typeof globalThis;

export const { setTimeout, clearTimeout, setInterval, clearInterval, setImmediate, queueMicrotask } = main;
export const { Date, performance, crypto, TextDecoder, TextEncoder, URL } = main;
