// Sends requests to the cluster, and keeps the list of its members up to date.
//
// Requests drive the look at the members. There is no timer, so an idle client does nothing.

import { ignoreFailure, RefusedError } from "./errors.js";
import type { Http, HttpRequest } from "./http.js";
import { Lookout } from "./lookout.js";
import { OpenAttempts } from "./overlap.js";
import { type Call, Retries } from "./retry.js";
import type { components } from "./schema.js";
import type { Servers } from "./servers.js";
import { Survey } from "./survey.js";
import { type Patience, within } from "./time.js";

/** The time between two looks at the members; and the time if a request or the look has failed. */
const LOOK_EVERY_MS = { usual: 20_000, urgent: 500 };
/** The server itself waits half a second for members that are down. */
const LOOK_LIMIT_MS = 2_000;
/** How long a new session or watch waits for a look, so that it does not depend on one server. */
const FIRST_LOOK_MS = 300;

export type ClusterStatus = components["schemas"]["ClusterStatus"];

export class Transport {
    /** Whether the client moves to the primary, whose commands need no forwarding. */
    seeksPrimary = true;
    isClosed = false;
    readonly #lookout: Lookout;
    readonly #survey: Survey;
    #hasReply = false;
    #look: Promise<void> | undefined;
    #lookedAt = -Infinity;
    #lookEveryMs = LOOK_EVERY_MS.usual;
    /** The term and the index of the known membership. */
    #membership = { term: 0, index: 0 };

    constructor(
        readonly http: Http,
        readonly servers: Servers,
        readonly closeIdle: (server: string) => void = () => {},
        readonly checkRequest: () => void = () => {},
    ) {
        this.#lookout = new Lookout(http, servers);
        this.#survey = new Survey(http, servers);
        http.isReplaced = (server) => this.#lookout.isReplaced(server);
    }

    /** Whether a request has had its reply. That starts the first look at the members. */
    get hasReply(): boolean {
        return this.#hasReply;
    }

    /** Sends a request that is the same for each attempt, and returns its JSON. */
    json<T>(request: HttpRequest, call: Omit<Call<T>, "attempt">): Promise<T> {
        return this.send({ ...call, attempt: (server, limit) => this.http.json<T>(server, request, limit) });
    }

    async send<T>(call: Call<T>): Promise<T> {
        this.checkRequest();
        if (!this.#survey.hasPassed && !call.server) await this.#survey.check(call);
        const overlaps = call.urgent || call.overlaps;
        const open = overlaps ? new OpenAttempts<T>(call.signal, this.closeIdle) : undefined;
        const retries = new Retries(this.servers, open ? { ...call, signal: open.signal } : call, open);
        try {
            const reply = await retries.run();
            this.#hasReply = true;
            return reply;
        } finally {
            open?.close();
            if (retries.hasMoved) this.#lookEveryMs = LOOK_EVERY_MS.urgent;
            if (this.http.hasConnected) this.refresh();
        }
    }

    /** Looks at the members in the background, if that is due. */
    refresh(): void {
        if (this.isClosed || this.#look || performance.now() - this.#lookedAt < this.#lookEveryMs) return;
        this.#lookEveryMs = LOOK_EVERY_MS.usual;
        this.#look = this.#lookAtMembers()
            .catch((error: unknown) => {
                ignoreFailure(error);
                if (!(error instanceof RefusedError)) this.#lookEveryMs = LOOK_EVERY_MS.urgent;
            })
            .finally(() => {
                this.#look = undefined;
                this.#lookedAt = performance.now();
            });
    }

    /** Waits a moment for the first look, if that is under way. */
    async awaitMembers({ deadline, signal }: Patience): Promise<void> {
        if (!this.#look || this.#lookedAt > -Infinity) return;
        await within(this.#look, { deadline: Math.min(deadline, performance.now() + FIRST_LOOK_MS), signal });
    }

    async #lookAtMembers(): Promise<void> {
        const request = { method: "GET", path: "/v1/cluster" };
        const deadline = performance.now() + LOOK_LIMIT_MS;
        const status = await this.json<Partial<ClusterStatus> | null>(request, {
            effect: "none",
            deadline,
            slowUntil: deadline,
            server: this.servers.first,
        });
        const [term = 0, index = 0] = status?.membership?.log_id?.split("-").map(Number) ?? [];
        // A server that lags behind reports an older membership.
        const isOlder = (term - this.#membership.term || index - this.#membership.index) < 0;
        if (isOlder || !status?.servers?.length) return;
        this.#membership = { term, index };
        const all = status.servers;
        const urls = (members: typeof all) => members.flatMap(({ url }) => this.servers.admit(url) ?? []);
        const serving = all.filter(({ role }) => role !== "witness");
        this.servers.setMembers(urls(serving), urls(all.filter(({ role }) => role === "witness")));
        const named = serving.flatMap((member) => urls([member]).map((url) => [member.name, url] as const));
        this.#lookout.addresses = new Map(named);
        const primary = this.#lookout.addresses.get(status.primary ?? "");
        if (this.seeksPrimary && primary && primary !== this.servers.first) void this.#moveTo(primary);
    }

    async #moveTo(primary: string): Promise<void> {
        if ((await this.servers.probe(primary)) && this.seeksPrimary) this.servers.prefer(primary);
    }
}
