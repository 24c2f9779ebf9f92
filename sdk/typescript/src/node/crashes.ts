// Observes the errors that no code of the program has caught, without changing their effect.

const callbacks = new Set<() => void>();

/** Calls `callback` for each such error, before the program's listeners. Returns a function that cancels this. */
export function onCrash(callback: () => void): () => void {
    callbacks.add(callback);
    listen();
    return () => {
        callbacks.delete(callback);
        listen();
    };
}

function listen(): void {
    process.off("uncaughtExceptionMonitor", notify).off("unhandledRejection", onRejection);
    if (callbacks.size === 0) return;
    process.on("uncaughtExceptionMonitor", notify);
    // Without a listener, a rejection becomes an exception.
    if (process.listenerCount("unhandledRejection") > 0)
        process.prependListener("unhandledRejection", onRejection);
}

function notify(): void {
    callbacks.forEach((callback) => callback());
}

function onRejection(reason: unknown): void {
    notify();
    if (process.listenerCount("unhandledRejection") > 1) return;
    // The program no longer listens, so Node must get the rejection.
    listen();
    void Promise.reject(reason as Error);
}
