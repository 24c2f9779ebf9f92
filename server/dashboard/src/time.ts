/** Waits for `ms` milliseconds, or until `signal` aborts. */
export function sleep(ms: number, signal?: AbortSignal): Promise<void> {
    return new Promise((resolve) => {
        const done = () => {
            clearTimeout(timer);
            signal?.removeEventListener("abort", done);
            resolve();
        };
        const timer = setTimeout(done, signal?.aborted ? 0 : ms);
        signal?.addEventListener("abort", done);
    });
}

/**
 * Runs `task` while the tab is visible: aborts it when the tab is hidden, and starts it again when
 * the tab returns. Returns the function that ends it for good.
 */
export function whileVisible(task: (signal: AbortSignal) => Promise<void>): () => void {
    let running = new AbortController();
    const restart = () => {
        running.abort();
        running = new AbortController();
        if (!document.hidden) void task(running.signal);
    };
    document.addEventListener("visibilitychange", restart);
    restart();
    return () => {
        document.removeEventListener("visibilitychange", restart);
        running.abort();
    };
}
