// Clocks, and waits that a deadline or an `AbortSignal` can end.

/** A longer delay makes `setTimeout` fire at once. */
const TIMER_MAX_MS = 2 ** 31 - 1;
/** How often a countdown is read, because timers do not count a suspend. */
const COUNTDOWN_CHECK_MS = 250;

/** When a caller stops waiting. */
export interface Patience {
    /** On the clock of `performance.now()`. */
    deadline: number;
    signal?: AbortSignal | undefined;
}

export function msUntil(deadline: number): number {
    return Math.max(0, deadline - performance.now());
}

/** Returns `ms`, or throws unless it is a duration. */
export function duration(name: string, ms: number): number {
    if (typeof ms === "number" && ms >= 0) return ms;
    throw new RangeError(`${name} is ${String(ms)}; expected a number of milliseconds, at least 0`);
}

/** Measures time, also while the machine is suspended. A jump of the wall clock can only add time. */
export class Stopwatch {
    readonly #monotonic = performance.now();
    readonly #wall = Date.now();

    get elapsedMs(): number {
        return Math.max(performance.now() - this.#monotonic, Date.now() - this.#wall);
    }
}

/** Calls `callback` after `ms`. Returns a function that cancels this. */
export function after(ms: number, callback: () => void): () => void {
    const timer = setTimeout(callback, Math.min(Math.ceil(ms), TIMER_MAX_MS));
    return () => clearTimeout(timer);
}

/** Lets the process exit although this timer is pending. In a browser, a timer is a number. */
export function unref(timer: unknown): void {
    (timer as { unref?(): void }).unref?.();
}

const callbacksOf = new WeakMap<AbortSignal, Set<() => void>>();

/**
 * Calls `callback` when `signal` aborts, or now if it has. Returns a function that cancels this.
 * All callbacks share one listener, because Node warns of a leak if a signal has more than ten.
 */
export function onAbort(signal: AbortSignal | undefined, callback: () => void): () => void {
    if (signal?.aborted) callback();
    if (!signal || signal.aborted) return () => {};
    const callbacks = callbacksOf.get(signal) ?? new Set();
    if (!callbacksOf.has(signal)) {
        callbacksOf.set(signal, callbacks);
        signal.addEventListener("abort", () => callbacks.forEach((each) => each()));
    }
    callbacks.add(callback);
    return () => callbacks.delete(callback);
}

/** Aborts `controller` with the first of `signals`. Unlike `AbortSignal.any`, this can be undone. */
export function follow(controller: AbortController, ...signals: (AbortSignal | undefined)[]): () => void {
    const cancels = signals.map((signal) => onAbort(signal, () => controller.abort(signal?.reason)));
    return () => cancels.forEach((cancel) => cancel());
}

/** Waits for `promise`. Returns `undefined` at the deadline, or when the signal aborts. */
export async function within<T>(promise: Promise<T>, { deadline, signal }: Patience): Promise<T | undefined> {
    let cancels: (() => void)[] = [];
    try {
        return await new Promise<T | undefined>((resolve, reject) => {
            const giveUp = () => resolve(undefined);
            cancels = [after(msUntil(deadline), giveUp), onAbort(signal, giveUp)];
            promise.then(resolve, reject);
        });
    } finally {
        cancels.forEach((cancel) => cancel());
    }
}

/** Waits for `ms`, or until `signal` aborts. It never rejects. */
export async function sleep(ms: number, signal?: AbortSignal): Promise<void> {
    await within(new Promise(() => {}), { deadline: performance.now() + ms, signal });
}

/** Waits until `remainingMs` returns 0, or `signal` aborts. */
export async function countDown(remainingMs: () => number, signal: AbortSignal): Promise<void> {
    while (!signal.aborted && remainingMs() > 0)
        await sleep(Math.min(remainingMs(), COUNTDOWN_CHECK_MS), signal);
}
