// A worker from its join until it leaves, or the cluster evicts it.
//
// The member sends one command at a time, and each of its jobs sends its own report. A heartbeat lists the
// jobs that the member has, and the cluster takes all others back.
//
// The member asks for the next job while a completion is on its way, so that both share a commit. That job
// begins only when the completion has freed its place.

import { ignoreFailure, type QuorateError, type RefusedError, isRefusal } from "./errors.js";
import { type Claim, type Handler, JobRun, type OnFailure, type Outcome, PLACEHOLDER } from "./job.js";
import { isOfRequest, Link, type Post, type Standing } from "./link.js";
import { platform } from "./platform.js";
import type { Replies } from "./schema.js";
import { StandIn } from "./standin.js";
import { countDown, msUntil, onAbort, sleep, Stopwatch, within } from "./time.js";
import { watch } from "./watch.js";

/** A heartbeat also shows the changes whose events were missed, so a long lease has more than three. */
const HEARTBEAT_MAX_MS = 5_000;
/** Overdue handlers take no place, up to this number or the concurrency. If all hang, their cause is probably shared. */
const SPARE_PLACES = 8;
/** The pause after a temporary failure. */
export const PAUSE_MS = 200;
/** How long a handler gets to end after its job was lost. After that, it hangs. */
export const GRACE_MS = 2_000;

export interface Worker extends Post {
    handler: Handler;
    concurrency: number;
    jobTimeoutMs: number;
    untilEmpty: boolean;
    /** Aborts when the worker has to stop after its current jobs. */
    signal: AbortSignal;
    onError: ((error: QuorateError) => void) | undefined;
    onFailure: OnFailure;
}

/** Whether a completion may pass without its result: a proxy, a hook or a full state can refuse that. */
function mayBeForResult({ status, refusal, problem }: RefusedError): boolean {
    return status === 413 || refusal === "state_full" || Boolean(problem.hook);
}

export class Member {
    readonly #worker: Worker;
    readonly #link: Link;
    readonly #standIn: StandIn;
    #standing: Standing;
    /** Runs since the request for the standing was sent. So the lease ends here first. */
    #sinceStanding: Stopwatch;
    /** The jobs that count towards the concurrency, each with the end of its report. */
    readonly #jobs = new Map<JobRun, Promise<void>>();
    /** Those of them that are not first attempts. */
    readonly #retries = new Set<JobRun>();
    /** Those of them whose completions are on their way, and for whose places nothing was asked yet. */
    readonly #completing = new Set<JobRun>();
    /** Those of them whose handlers have ended after a loss. They restart if a heartbeat confirms them. */
    readonly #interrupted = new Set<JobRun>();
    /** Handlers that have passed their time limit, and still run. They keep their keys. */
    readonly #overdue = new Set<JobRun>();
    /** Lost jobs whose last progress the next heartbeat records, for their next attempt. */
    readonly #unsaved = new Set<JobRun>();
    /** How many jobs of the last reply have not begun. The next request returns them again. */
    #unbegun = 0;
    #heartbeatDue = 0;
    #mayHaveJobs = true;
    #mayBeEmpty = false;
    #isDone = false;
    /** What a report has thrown. It ends the worker. */
    #failure: { error: unknown } | undefined;
    /** Ends the wait for something to do. */
    #wake = () => {};
    readonly #left = new AbortController();

    constructor(worker: Worker, joined: Replies["jobs_join"], began: Stopwatch) {
        this.#worker = worker;
        this.#link = new Link(worker, joined.member);
        this.#standIn = new StandIn(worker);
        this.#standIn.brief(this.#link.heartbeat([], true));
        this.#standing = joined;
        this.#sinceStanding = began;
        this.#scheduleHeartbeat();
        void this.#followEvents(joined.revision);
        void this.#followLease();
    }

    get nextLeaseMs(): number {
        return this.#standIn.nextLeaseMs;
    }

    async serve(): Promise<void> {
        const { connection, signal, onError } = this.#worker;
        // The jobs that ran at the last uncaught error. Programs often close their client after one.
        let suspects: JobRun[] = [];
        const cancels = [
            platform.onCrash(() => (suspects = [...this.#jobs.keys()])),
            onAbort(signal, () => this.#heartbeatSoon()),
            onAbort(connection.closing, () => this.#loseAll("the client is closed")),
        ];
        let mayLeave = true;
        try {
            while (this.#hasWork ? !connection.closing.aborted : !(signal.aborted || this.#isDone)) {
                if (this.#failure) throw this.#failure.error;
                try {
                    await this.#step();
                } catch (error) {
                    if (!connection.isTemporary(error)) throw error;
                    onError?.(error);
                    await sleep(PAUSE_MS);
                }
            }
            if (this.#failure) throw this.#failure.error;
        } catch (error) {
            // A job may have caused any other error, so its attempt must count.
            mayLeave = isRefusal(error, "fenced");
            throw error;
        } finally {
            cancels.forEach((cancel) => cancel());
            this.#left.abort();
            this.#standIn.close();
            this.#loseAll("the worker is no longer a member of its queue");
            await within(Promise.all(this.#jobs.values()), { deadline: performance.now() + GRACE_MS });
            // If such a job returned to the queue, it could end every worker without ever using an attempt.
            if (connection.closing.aborted && suspects.some(({ loss }) => loss)) mayLeave = false;
            if (mayLeave) await this.#leave().catch(ignoreFailure);
        }
    }

    /** Returns the jobs to the queue, with their progress. Their attempts do not count. */
    async #leave(): Promise<void> {
        const jobs = [...new Set([...this.#jobs.keys(), ...this.#overdue, ...this.#unsaved])];
        // The next job of a key must not start beside a handler that runs on. It waits for the lease instead.
        const keyed = jobs.filter(({ claim, hasEnded }) => claim.key !== null && !hasEnded);
        const others = jobs.filter((job) => !keyed.includes(job));
        const link = this.#link.unfenced();
        if (keyed.length > 0 || others.some(({ progress }) => progress))
            await link.renew(keyed, others, false, true).catch(ignoreFailure);
        if (keyed.length === 0) await link.leave();
    }

    /** A job that is taken must run even if the worker stops: one that starts at most once cannot return. */
    get #hasWork(): boolean {
        return this.#jobs.size > 0 || (this.#unbegun > 0 && this.#remainingMs > 0);
    }

    get #capacity(): number {
        const { concurrency } = this.#worker;
        return concurrency - Math.max(this.#overdue.size - Math.max(concurrency, SPARE_PLACES), 0);
    }

    get #remainingMs(): number {
        const ownMs = this.#standing.left_ms - this.#sinceStanding.elapsedMs;
        return ownMs > 0 ? ownMs : this.#standIn.remainingMs;
    }

    async #step(): Promise<void> {
        const { signal, untilEmpty } = this.#worker;
        const free = this.#capacity - this.#jobs.size;
        if (signal.aborted && this.#interrupted.size > 0)
            return this.#interrupted.forEach((job) => this.#drop(job, false));
        if (this.#standing.asked) return this.#acknowledge();
        if (msUntil(this.#heartbeatDue) === 0) return this.#heartbeat();
        const soonFree = free + this.#completing.size;
        if (soonFree > 0 && this.#mayHaveJobs && !signal.aborted) return this.#take(soonFree);
        if (free > 0 && this.#unbegun > 0) return this.#take(Math.min(free, this.#unbegun));
        if (untilEmpty && this.#mayBeEmpty && this.#jobs.size === 0) return this.#checkEmpty();
        await within(new Promise<void>((resolve) => (this.#wake = resolve)), {
            deadline: this.#heartbeatDue,
        });
    }

    #loseAll(why: string): void {
        for (const job of this.#jobs.keys()) job.lose(why);
    }

    #scheduleHeartbeat(): void {
        this.#heartbeatDue = performance.now() + Math.min(this.#worker.leaseMs / 3, HEARTBEAT_MAX_MS);
    }

    /** The heartbeat returns a job that was not reported, frees a key, or shows a change. */
    #heartbeatSoon(): void {
        this.#heartbeatDue = 0;
        this.#wake();
    }

    #note(standing: Standing, began: Stopwatch): void {
        this.#standing = standing;
        this.#sinceStanding = began;
        this.#mayBeEmpty = true;
    }

    async #heartbeat(): Promise<void> {
        const began = new Stopwatch();
        const jobs = [...this.#jobs.keys()];
        const hung = jobs.filter(
            ({ lostAt, hasEnded }) =>
                !hasEnded && lostAt !== undefined && lostAt + GRACE_MS < performance.now(),
        );
        const takesJobs = hung.length < this.#capacity && !this.#worker.signal.aborted;
        this.#scheduleHeartbeat();
        const listed = [...new Set([...jobs, ...this.#overdue])];
        this.#standIn.brief(this.#link.heartbeat(listed, takesJobs));
        try {
            const unsaved = [...this.#unsaved];
            const interrupted = [...this.#interrupted];
            const renewed = await this.#link.renew(listed, unsaved, takesJobs);
            unsaved.forEach((job) => this.#unsaved.delete(job));
            const lost = new Set(renewed.lost);
            for (const job of jobs)
                if (lost.has(job.claim.token)) job.lose("it was cancelled, or assigned to another worker");
            this.#note(renewed.standing, began);
            this.#mayHaveJobs ||= renewed.has_more;
            await this.#restart(interrupted, lost);
        } catch (error) {
            this.#heartbeatDue = 0;
            throw error;
        }
    }

    /** Begins the interrupted attempts again, with their tokens, unless a heartbeat has just found them `lost`. */
    async #restart(interrupted: JobRun[], lost: Set<number>): Promise<void> {
        for (const [at, job] of interrupted.entries()) {
            if (lost.has(job.claim.token) || this.#worker.signal.aborted) {
                this.#drop(job, false);
                continue;
            }
            if (!this.#mayBegin(at)) return this.#heartbeatSoon();
            this.#drop(job, true);
            this.#begin({ ...job.claim, progress: job.progress || job.claim.progress });
            // Lets the handler begin.
            await Promise.resolve();
        }
    }

    /** Whether the job at this index may begin. Handlers that block must not keep the heartbeat waiting for all. */
    #mayBegin(at: number): boolean {
        return this.#remainingMs > 0 && (at === 0 || msUntil(this.#heartbeatDue) > 0);
    }

    async #acknowledge(): Promise<void> {
        const began = new Stopwatch();
        const [job] = this.#jobs.keys();
        try {
            this.#note(await this.#link.acknowledge(this.#standing, job?.claim.token ?? 0), began);
        } catch (error) {
            if (!isRefusal(error, "bad_phase")) throw error;
            await this.#heartbeat();
        }
        // After a resize, there may be jobs for this worker.
        this.#mayHaveJobs = true;
    }

    async #take(count: number): Promise<void> {
        const began = new Stopwatch();
        // An event that arrives meanwhile sets it again.
        this.#mayHaveJobs = false;
        const reports = [...this.#completing].flatMap((job) => this.#jobs.get(job) ?? []);
        this.#completing.clear();
        const taken = await this.#link.take(count, reports.length > 0).catch((error: unknown) => {
            this.#mayHaveJobs = true;
            throw error;
        });
        this.#note(taken.standing, began);
        this.#mayHaveJobs ||= taken.has_more;
        this.#unbegun = taken.jobs.length;
        if (reports.length > 0) await within(Promise.all(reports), { deadline: this.#heartbeatDue });
        for (const [at, claim] of taken.jobs.entries()) {
            if (this.#worker.connection.closing.aborted) return;
            if (!this.#mayBegin(at) || this.#jobs.size >= this.#capacity) {
                // The next request returns the other jobs again, if the member still has them.
                this.#mayHaveJobs = true;
                return;
            }
            this.#begin({ ...claim, details: taken.details?.find(({ id }) => id === claim.id) });
            this.#unbegun--;
            this.#link.after = claim.token;
            // Lets the handler begin.
            await Promise.resolve();
        }
        this.#link.after = taken.after;
    }

    #begin(claim: Claim): void {
        const { handler, onFailure } = this.#worker;
        const job = new JobRun(claim, () => this.#remainingMs > 0, handler, onFailure);
        const fail = (error: unknown) => {
            this.#failure ??= { error };
            this.#drop(job, true);
        };
        if (claim.attempt > 1) this.#retries.add(job);
        this.#jobs.set(job, this.#attend(job).catch(fail));
    }

    /** Frees a job's place. Unless it is settled, the next heartbeat returns it to the queue. */
    #drop(job: JobRun, isSettled: boolean): void {
        // A job that may have killed a worker limits the concurrency, and no event announces a free place.
        this.#mayHaveJobs ||= this.#retries.size > 0;
        this.#retries.delete(job);
        this.#jobs.delete(job);
        this.#completing.delete(job);
        this.#interrupted.delete(job);
        this.#mayBeEmpty = true;
        if (isSettled) return this.#wake();
        if (job.progress) this.#unsaved.add(job);
        this.#heartbeatSoon();
    }

    /** Waits for a handler, and reports its outcome. */
    async #attend(job: JobRun): Promise<void> {
        const { jobTimeoutMs, queue } = this.#worker;
        const deadline = performance.now() + jobTimeoutMs;
        const outcome = await (deadline === Infinity ? job.ended : within(job.ended, { deadline }));
        const mayRestart = outcome && job.loss && !job.claim.details?.at_most_once;
        if (outcome && "result" in outcome && !job.loss && job.completion.items.length === 0)
            this.#expectPlace(job);
        const isReported = outcome
            ? !job.loss && (await this.#report(job, outcome))
            : await this.#timeOut(job);
        if (!isReported) console.warn("quorate: in the queue %s, %s", queue, job.loss?.message);
        if (!mayRestart) return this.#drop(job, isReported);
        this.#interrupted.add(job);
        this.#heartbeatSoon();
    }

    #expectPlace(job: JobRun): void {
        this.#completing.add(job);
        // The completion makes the next job of its key ready.
        this.#mayHaveJobs ||= job.claim.key !== null;
        this.#wake();
    }

    #timeOut(job: JobRun): Promise<boolean> {
        const cause = `the handler took longer than ${this.#worker.jobTimeoutMs} ms`;
        job.lose(cause);
        this.#overdue.add(job);
        void job.ended.then(() => {
            this.#overdue.delete(job);
            this.#heartbeatSoon();
        });
        const { error } = job.fail(new Error(cause));
        return this.#report(job, { error, still_running: true });
    }

    /** Repeats the report until the cluster has answered. Returns whether it has accepted it. */
    async #report(job: JobRun, first: Outcome): Promise<boolean> {
        const { connection, signal, onError, leaseMs } = this.#worker;
        const begun = performance.now();
        for (let outcome: Outcome | undefined = first; outcome;) {
            try {
                outcome = await this.#send(job, outcome);
            } catch (error) {
                const isTemporary = connection.isTemporary(error);
                if (!isTemporary && !(isOfRequest(error) && error.refusal)) throw error;
                onError?.(error);
                // A worker that has to stop tries for one lease, and does not wait for the end of an outage.
                const givesUp = signal.aborted && performance.now() - begun >= leaseMs;
                if (!isTemporary || givesUp || this.#left.signal.aborted) {
                    job.abort(error.message);
                    return false;
                }
                await sleep(PAUSE_MS);
            }
        }
        return true;
    }

    /** Returns the outcome to send instead, if the cluster has refused this one for its contents. */
    async #send(job: JobRun, outcome: Outcome): Promise<Outcome | undefined> {
        try {
            if ("error" in outcome) await this.#link.fail(job, outcome);
            else if ("result" in outcome) await this.#link.complete(job, outcome.result);
            else await this.#link.postpone(job, outcome.delay_ms);
            return undefined;
        } catch (error) {
            if (!isOfRequest(error) || "error" in outcome) throw error;
            if ("delay_ms" in outcome) {
                const isUnknown =
                    [400, 404].includes(error.status) || (error.code === "refused" && !error.refusal);
                if (!isUnknown && error.refusal !== "bad_delay") throw error;
                return job.fail(new Error("cannot postpone the job", { cause: error }));
            }
            if (mayBeForResult(error) && outcome.result && !outcome.result.startsWith(PLACEHOLDER))
                return { result: `${PLACEHOLDER}it was refused (${error.refusal ?? error.code})` };
            const isStale = error.index === 0 && error.refusal !== undefined;
            if (job.completion.items.length > 0 && !isStale) return job.fail(error);
            throw error;
        }
    }

    async #checkEmpty(): Promise<void> {
        const { connection, queue } = this.#worker;
        const params = { prefix: queue, limit: 1 };
        const { queues } = await connection.query<Replies["jobs_queues"]>("jobs", "queues", params);
        this.#mayBeEmpty = false;
        this.#isDone = queues.every(
            ({ jobs }) => jobs.waiting + jobs.delayed + jobs.ready + jobs.running === 0,
        );
    }

    /** Stops the handlers that listen, whenever the lease may have ended. */
    async #followLease(): Promise<void> {
        const { signal } = this.#left;
        while (!signal.aborted) {
            await countDown(() => this.#remainingMs, signal);
            for (const job of this.#jobs.keys()) job.checkLease();
            await sleep(PAUSE_MS, signal);
        }
    }

    /** Events only spare the wait for the next heartbeat, which shows the same changes. */
    async #followEvents(revision: number): Promise<void> {
        const { connection, queue } = this.#worker;
        const { signal } = this.#left;
        const topics = ["ready", "cancelled", "ring"].map((kind) => `${kind}:${queue}`);
        const has = (id: number | undefined) => [...this.#jobs.keys()].some(({ claim }) => claim.id === id);
        for (let from: number | undefined = revision; !signal.aborted; from = undefined) {
            try {
                const events = watch<{ what?: string; job?: number }>(connection, "jobs", {
                    topics,
                    from,
                    signal,
                });
                for await (const { topic, data } of events) {
                    if (topic.startsWith("ready:")) this.#mayHaveJobs = true;
                    else if (data.what === "phase" || has(data.job)) this.#heartbeatDue = 0;
                    this.#wake();
                }
            } catch (error) {
                if (!signal.aborted) ignoreFailure(error);
            }
            await sleep(HEARTBEAT_MAX_MS / 5, signal);
        }
    }
}
