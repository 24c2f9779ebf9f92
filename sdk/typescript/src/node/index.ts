// The entry point on Node. It adds the environment, the saved login and private CAs.

import { readFences } from "../inherited.js";
import { type Network, type Platform, platform, type Settings } from "../platform.js";
import { Semaphore } from "../semaphore.js";
import { onCrash } from "./crashes.js";
import { Pool } from "./fetch.js";
import { lookUp } from "./lookup.js";
import { completeSettings } from "./settings.js";
import { openStandIn } from "./standin.js";
import { requireTestCluster } from "./test-clusters.js";

// Commands must leave even if a test fakes the timers later.
const realSetImmediate = setImmediate;

Object.assign(platform, {
    connect(given) {
        const settings = completeSettings(given, process.env);
        const { fetch, closeIdle, currentCa, close } = createNetwork(settings);
        const checkRequest =
            given.servers.length > 0 ? undefined : () => requireTestCluster(settings.servers);
        const inherited = readFences(process.env);
        return { ...settings, inherited, checkRequest, fetch, closeIdle, currentCa, close };
    },
    lookUp,
    openStandIn,
    onCrash,
    warn: (message) => process.emitWarning(message, "QuorateWarning"),
    defer: (task) => void realSetImmediate(task),
    toBase64: ({ buffer, byteOffset, length }) => Buffer.from(buffer, byteOffset, length).toString("base64"),
    // A copy, because a small `Buffer` shares its memory with others.
    fromBase64: (text) => new Uint8Array(Buffer.from(text, "base64")),
    maxQueries: 128,
    watches: new Semaphore(Infinity),
    longPolls: new Semaphore(Infinity),
} satisfies Platform);

function createNetwork(settings: Settings): Network {
    const { bun = "" } = process.versions;
    // These versions ignore the agent of a request.
    if (!/^(0|1\.[0-3])\./.test(bun)) return new Pool(settings);
    if (settings.hasOwnFetch || (settings.token ?? settings.ca) === undefined)
        return { fetch, close: () => {} };
    throw new Error(
        `Bun ${bun} cannot use a token or a CA safely, because it sends requests to HTTP_PROXY; ` +
            "use Bun 1.4 or later, or pass your own fetch",
    );
}

export * from "../index.js";
