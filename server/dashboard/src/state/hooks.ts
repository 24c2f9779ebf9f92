import { useCallback, useEffect, useReducer, useRef, useState } from "preact/hooks";

import type { Store } from "../store";
import { sleep, whileVisible } from "../time";

/** The value of `store`. The component renders again when it changes. */
export function useStore<T>(store: Store<T>): T {
    const [, render] = useReducer<number, void>((count) => count + 1, 0);
    const shown = store.value;
    useEffect(() => {
        if (store.value !== shown) render();
        return store.subscribe(render);
    }, [store]);
    return shown;
}

/** `Date.now()`. The component renders again every `everyMs`. */
export function useNow(everyMs = 1_000): number {
    const [, render] = useReducer<number, void>((count) => count + 1, 0);
    useEffect(() => {
        const timer = setInterval(render, everyMs);
        return () => clearInterval(timer);
    }, [everyMs]);
    return Date.now();
}

/** The last answer of a repeated request. After a failure, it has both the old `data` and `error`. */
export interface Loaded<T> {
    data?: T;
    error?: unknown;
    /** When `data` arrived, by `Date.now()`. */
    at?: number;
}

/**
 * Calls `load`, and again `everyMs` after each answer while the tab is visible. Without `everyMs`, it
 * repeats only after a failure. A change of `inputs` drops the data; `reload` keeps it meanwhile.
 */
export function useLoad<T>(
    load: (signal: AbortSignal) => Promise<T>,
    inputs: unknown[],
    everyMs?: number,
): Loaded<T> & { reload: () => void } {
    const key = useCallback(load, inputs);
    const [state, setState] = useState<Loaded<T> & { key?: unknown }>({});
    const [round, reload] = useReducer<number, void>((count) => count + 1, 0);
    const latest = useRef(load);
    latest.current = load;
    useEffect(
        () =>
            whileVisible(async (signal) => {
                while (!signal.aborted) {
                    try {
                        const data = await latest.current(signal);
                        if (!signal.aborted) setState({ key, data, at: Date.now() });
                        if (everyMs === undefined) return;
                    } catch (error) {
                        if (!signal.aborted) setState((old) => ({ ...(old.key === key && old), key, error }));
                    }
                    await sleep(everyMs ?? 2_000, signal);
                }
            }),
        [key, round, everyMs],
    );
    return { ...(state.key === key && state), reload };
}
