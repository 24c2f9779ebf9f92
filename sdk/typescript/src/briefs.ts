// The messages between a worker and the thread that can keep its lease.

/** The arguments with which another thread creates a client like this one. */
export interface Access {
    servers: readonly string[];
    options: Record<"token" | "ca" | "cluster", string | undefined> & { discover: boolean };
}

/** The fields of the command `renew`. */
export type Heartbeat = {
    queue: string;
    member: number;
    after: number;
    running: number[];
    takes_jobs: boolean;
};

export interface Brief {
    number: number;
    access: Access;
    fences: readonly number[];
    heartbeat: Heartbeat;
    leaseMs: number;
    /** For how long the thread repeats this heartbeat. */
    limitMs: number;
}

/** A brief as the thread receives it, which may be seconds later while the thread starts. */
export interface DatedBrief extends Brief {
    /** On the monotonic clock that all threads of the process share. */
    sentNs: bigint;
}

/** The lease lasts at least `forMs` from when the brief with this number was sent. */
export interface Cover {
    number: number;
    forMs: number;
}

export interface StandInChannel {
    send(brief: Brief): void;
    receive(): Cover | undefined;
    close(): void;
}
