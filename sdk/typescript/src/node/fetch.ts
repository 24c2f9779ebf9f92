// Node's own `fetch` is undici's, but has no public way to trust a private CA. It also uses the process's
// dispatcher, which may pass the token to a proxy.

import { checkServerIdentity, type PeerCertificate } from "node:tls";
import { Agent, buildConnector, fetch } from "undici";
import { ConnectError, type Fetch } from "../platform.js";
import { clusterName } from "./authority.js";

/** A connection in progress cannot be aborted, and delays the exit of the process this long at most. */
const CONNECT_MS = 3_000;
/** Servers keep an idle connection longer, so no request uses one that is being closed. */
const IDLE_MS = 30_000;
const TLS_FAILURE = /CERT|SSL|ISSUER|SIGNATURE/;

/** Returns a `fetch` that trusts only `ca`, or Node's usual CAs without one. */
export function createFetch(ca: string | undefined): Fetch {
    const name = ca && clusterName(ca);
    const connect = buildConnector({
        timeout: CONNECT_MS,
        ...(ca && { ca }),
        checkServerIdentity: (host: string, certificate: PeerCertificate) =>
            checkServerIdentity(name ?? host, certificate),
    });
    const dispatcher = new Agent({
        keepAliveTimeout: IDLE_MS,
        // The client has its own time limits.
        headersTimeout: 0,
        bodyTimeout: 0,
        connect: (options, callback) =>
            connect(options, (error, socket) => {
                if (!error) return callback(null, socket);
                const { code = "", message } = error as NodeJS.ErrnoException;
                const cause =
                    code === "ERR_SSL_WRONG_VERSION_NUMBER" ? "it speaks plain HTTP" : message.trim();
                callback(new ConnectError(cause || code, TLS_FAILURE.test(code)), null);
            }),
    });
    // The types of undici and those of the DOM describe the same classes.
    return (url, init) => fetch(url, { ...(init as object), dispatcher }) as unknown as Promise<Response>;
}
