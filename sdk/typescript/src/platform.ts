// What differs between browsers and Node. Only src/node/ imports Node's modules.

import type { StandInChannel } from "./briefs.js";
import type { InheritedFence } from "./inherited.js";
import { Semaphore } from "./semaphore.js";
import type { Reread } from "./token.js";

export type Fetch = (url: string, init: RequestInit) => Promise<Response>;

/** The part of a `Response` that the client uses. Header names are in lower case. */
export interface Answer {
    ok: boolean;
    status: number;
    headers: { get(name: string): string | null };
    body: Body | null;
}

export interface Body {
    getReader(): {
        read(): Promise<{ done?: false; value: Uint8Array } | { done: true; value?: Uint8Array | undefined }>;
        cancel(): Promise<void>;
    };
}

/** One client's connections. */
export interface Network {
    fetch: (url: string, init: RequestInit) => Promise<Answer>;
    /** Closes the idle sockets to an address. Behind a balancer, they may lead to a server that hangs. */
    closeIdle?: ((url: string) => void) | undefined;
    /** Returns the CAs that are trusted now, as PEM. */
    currentCa?: (() => string | undefined) | undefined;
    /** Closes every socket. */
    close: () => void;
}

/** Where a cluster is, and what it requires. */
export interface Settings {
    /** Empty for the default servers. */
    servers: string[];
    token?: string | undefined;
    tokenFile?: string | undefined;
    /** Set if the token is from a file that can change. */
    rereadToken?: Reread | undefined;
    ca?: string | undefined;
    /** Set if the CA is from a file that can change. */
    rereadCa?: Reread | undefined;
    discover?: boolean | undefined;
    /** The fences of the locks and jobs under which the process runs. */
    inherited?: InheritedFence[];
    /** Throws if the client must not send a request now. */
    checkRequest?: (() => void) | undefined;
    /** Whether the caller's `fetch` replaces that of the platform. */
    hasOwnFetch?: boolean;
}

export interface Platform {
    /** Completes the caller's settings, and returns a `fetch` that trusts the CA. */
    connect(settings: Settings): Settings & Network;
    /** Waits until the host of one server has an address, or all lookups have failed. */
    lookUp?(servers: string[]): Promise<unknown>;
    /** Connects to a thread that can keep a worker's lease, if there is one. */
    openStandIn?(): StandInChannel | undefined;
    /** Calls `callback` for each uncaught error. Returns a function that cancels this. */
    onCrash(callback: () => void): () => void;
    /** Reports a mistake that does not stop the program. */
    warn(message: string): void;
    /** Runs `task` after the code that is ready to run, so that its calls can share a request. */
    defer(task: () => void): void;
    toBase64(bytes: Uint8Array): string;
    fromBase64(text: string): Uint8Array;
    /** The maximum number of queries that one client has in flight. */
    maxQueries: number;
    /** Limits the requests that stay open, for all clients together. */
    watches: Semaphore;
    longPolls: Semaphore;
}

/** The `cause` of a failed `fetch` if no connection was made. That proves that nothing was sent. */
export class ConnectError extends Error {
    constructor(
        message: string,
        /** Whether TLS has failed, as it would again. */
        readonly isUntrusted: boolean,
    ) {
        super(message);
    }
}

export const BROWSER_WATCHES = 3;
/** A call with many more arguments overflows the stack. */
const ARGUMENTS_MAX = 8_192;

// A browser opens six HTTP/1.1 connections to a host. Requests that stay open get four of them, so
// that the renewal of a lock never waits for one.
export const platform: Platform = {
    connect(settings) {
        if (settings.ca !== undefined)
            throw new TypeError("the option ca needs Node; in a browser, add the CA to its trust store");
        if (settings.tokenFile !== undefined)
            throw new TypeError("the option tokenFile needs Node; in a browser, use token");
        return { ...settings, fetch: (url, init) => fetch(url, init), close: () => {} };
    },
    onCrash: () => () => {},
    warn: (message) => console.warn(`Quorate: ${message}`),
    // Not a timer: a hidden tab runs those only once a second.
    defer: (task) => queueMicrotask(task),
    toBase64(bytes) {
        let text = "";
        for (let at = 0; at < bytes.length; at += ARGUMENTS_MAX)
            text += String.fromCharCode(...bytes.subarray(at, at + ARGUMENTS_MAX));
        return btoa(text);
    },
    fromBase64(text) {
        const binary = atob(text);
        const bytes = new Uint8Array(binary.length);
        for (let at = 0; at < bytes.length; at++) bytes[at] = binary.charCodeAt(at);
        return bytes;
    },
    maxQueries: 3,
    watches: new Semaphore(BROWSER_WATCHES),
    longPolls: new Semaphore(1),
};
