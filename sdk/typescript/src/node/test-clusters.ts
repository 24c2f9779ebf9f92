// The clusters of `quorate/testing` that run in this process.

import { RefusedError } from "../errors.js";

/** Each bundle has its own copy of this module, so they share the set through the process. */
const KEY = Symbol.for("quorate.testClusters");
const shared = process as { [KEY]?: Set<string> };

/** The value of `QUORATE_SERVERS` for each cluster. */
export const testClusters = (shared[KEY] ??= new Set<string>());

/** Fails if a test expects a client to use its cluster, but the client is older, as one made at import. */
export function requireTestCluster(servers: string[]): void {
    if (testClusters.size === 0 || testClusters.has(servers.join())) return;
    const detail =
        "a test cluster is running, but this client had already taken other servers from the environment or " +
        "the saved login. Create it after the test cluster has started, or name its servers";
    throw new RefusedError({ code: "wrong_cluster", detail, outcome: "not_applied" }, 409);
}
