// The parts of the API's answers that the frame and the Cluster page use. `api/src/` documents them.

export interface Whoami {
    secured: boolean;
    name: string | null;
    allow: string[];
}

export interface Overview {
    server: string;
    time_ms: number;
    writable: boolean;
    tolerated_failures: number;
    findings: Finding[];
    cluster: ClusterStatus;
    manager: ManagerStatus | null;
    backups: { to: string | null; every_ms: number | null; age_ms: number | null } | null;
    dev: DevProcess[] | null;
}

export interface Finding {
    code: string;
    severity: string;
    title: string;
    evidence: string[];
    cause: string;
    fix: string;
    commands?: string[];
}

export interface ClusterStatus {
    mode: string | null;
    term: number | null;
    primary: string | null;
    settled: boolean | null;
    repaired: boolean | null;
    missing: string[];
    membership: { voters: string[]; learners: string[] };
    servers: MemberStatus[];
    view: { members: Viewed[] } | null;
}

export interface MemberStatus {
    name: string;
    url: string | null;
    role: string | null;
    state: string | null;
    ready: boolean | null;
    reason: string | null;
    voter: boolean | null;
    heard: boolean | null;
    lag: number | null;
    silent_ms: number | null;
}

export interface Viewed {
    name: string;
    url: string;
    lfd: string;
    state: string;
    held: boolean;
    lfd_silent: boolean;
}

export interface ManagerStatus {
    dry_run: boolean;
    launch: string[];
    next: { change: string; why: string } | null;
    waits: string[];
    notes: string[];
    doing: string | null;
    last: string | null;
}

export interface DevProcess {
    name: string;
    url: string;
    is_server: boolean;
    state: string;
    actions: { action: string; command: string }[];
}

export interface ClusterEvent {
    id: string;
    time_ms: number;
    kind: string;
    server: string;
    cause: string;
}

export interface ActivitySample {
    time_ms: number;
    commands?: number;
    commit_p50_us?: number;
    commit_p99_us?: number;
}
