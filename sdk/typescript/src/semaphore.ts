import { type Patience, within } from "./time.js";

interface Waiter {
    /** Unset when the waiter has given up. */
    grant?: (() => void) | undefined;
    next?: Waiter;
}

/** A semaphore that serves its waiters in order. */
export class Semaphore {
    #free: number;
    /** The head of a linked list of waiters. It is not a waiter itself. */
    #head: Waiter = {};
    #tail = this.#head;

    constructor(permits: number) {
        this.#free = permits;
    }

    tryAcquire(): boolean {
        if (this.#free === 0) return false;
        this.#free--;
        return true;
    }

    /** Returns whether the caller has got a permit before its patience ended. */
    async acquire(patience: Patience): Promise<boolean> {
        if (this.tryAcquire()) return true;
        const waiter: Waiter = {};
        this.#tail = this.#tail.next = waiter;
        let isGranted = false;
        const granted = new Promise<void>((resolve) => {
            waiter.grant = () => {
                isGranted = true;
                resolve();
            };
        });
        await within(granted, patience);
        waiter.grant = undefined;
        return isGranted;
    }

    release(): void {
        while (this.#head.next) {
            this.#head = this.#head.next;
            if (this.#head.grant) return this.#head.grant();
        }
        this.#free++;
    }
}
