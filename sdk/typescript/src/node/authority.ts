// A cluster's certificate authority (CA) vouches only for the servers of that cluster. So they need no
// check of the host name, and are trusted at any address. Another CA may also vouch for strangers.

import { X509Certificate } from "node:crypto";
import { checkServerIdentity, type ConnectionOptions, createSecureContext } from "node:tls";
import type { Reread } from "../token.js";

const CERTIFICATE = /-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g;
const CLUSTER_NAME = /(?:^|, )DNS:([0-9a-f]{32}\.quorate\.internal)(?:,|$)/;

export type Trust = Pick<ConnectionOptions, "ca" | "secureContext" | "checkServerIdentity">;

/** The CAs that a client trusts. After a rotation, their file has others. */
export class Authority {
    /** The options for TLS. The object is replaced when the CAs change. */
    trust: Trust;
    readonly #reread: Reread | undefined;

    constructor(ca: string | undefined, reread: Reread | undefined) {
        this.trust = ca === undefined ? {} : trustOnly(ca);
        this.#reread = reread;
    }

    reread(): void {
        const ca = this.#reread?.();
        try {
            if (ca !== undefined && ca !== this.trust.ca) this.trust = trustOnly(ca);
        } catch {
            // The file is being rewritten. The next refused certificate causes another read.
        }
    }
}

function trustOnly(ca: string): Trust {
    const name = clusterName(ca);
    return {
        ca,
        // Otherwise, Node builds one for each connection, which takes a third of its CPU time.
        secureContext: createSecureContext({ ca }),
        checkServerIdentity: (host, certificate) => checkServerIdentity(name ?? host, certificate),
    };
}

/** If all CAs in `pem` are a cluster's: the name that its servers' certificates contain. */
export function clusterName(pem: string): string | undefined {
    const names = (pem.match(CERTIFICATE) ?? [""]).map(
        (text) => CLUSTER_NAME.exec(parse(text).subjectAltName ?? "")?.[1],
    );
    return names.includes(undefined) ? undefined : names[0];
}

function parse(pem: string): X509Certificate {
    try {
        return new X509Certificate(pem);
    } catch (cause) {
        throw new TypeError("the CA is not a certificate in PEM; use ca.pem from a server's data directory", {
            cause,
        });
    }
}
