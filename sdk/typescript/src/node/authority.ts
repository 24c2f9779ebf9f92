// A cluster's certificate authority (CA) vouches only for the servers of that cluster. So they need no
// check of the host name, and are trusted at any address. Another CA may also vouch for strangers.

import { X509Certificate } from "node:crypto";

const CERTIFICATE = /-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g;
const CLUSTER_NAME = /(?:^|, )DNS:([0-9a-f]{32}\.quorate\.internal)(?:,|$)/;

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
