// Opens the TLS connections to one address gradually. On a busy machine, a hundred handshakes that
// begin together all miss their time limit, and so do their retries. A few at a time succeed, and the
// waiting requests reuse those connections.

import type { Socket } from "node:net";
import { onAbort } from "../time.js";

/** The handshakes that may always be under way. */
export const HANDSHAKES_MIN = 4;
/** The further handshakes for each open connection. With them, many waits start soon on a slow link. */
const GROWTH = 1 / 8;
/** A longer wait would leave a request too little of its attempt's time limit. */
const WAIT_MS = 250;

type Turn = "admitted" | "aborted" | "busy";

export class Ramp {
    readonly #open = new Set<Socket>();
    /** The waiting requests, each with the time of its arrival. */
    readonly #waiting = new Map<(turn: Turn) => void, number>();
    /** Each of these has an open connection, or a handshake. */
    #requests = 0;

    /**
     * Waits for a request's turn. After `admitted`, call `leave`. The result is `busy` if the wait is
     * long although the server answers others, so that it is not taken for one that hangs.
     */
    enter(signal: AbortSignal | undefined): Promise<Turn> {
        if (signal?.aborted) return Promise.resolve("aborted");
        return new Promise((resolve) => {
            const end = (turn: Turn) => {
                this.#waiting.delete(end);
                cancel();
                resolve(turn);
            };
            const cancel = onAbort(signal, () => end("aborted"));
            this.#waiting.set(end, performance.now());
            this.#admit();
        });
    }

    noteAnswer(): void {
        for (const [end, since] of this.#waiting) {
            if (performance.now() - since < WAIT_MS) return;
            end("busy");
        }
    }

    leave(): void {
        this.#requests--;
        this.#admit();
    }

    /** Counts a connection whose handshake has ended. */
    add(socket: Socket): void {
        this.#open.add(socket.once("close", () => this.#open.delete(socket)));
        this.noteAnswer();
        this.#admit();
    }

    #admit(): void {
        for (const end of this.#waiting.keys()) {
            if (this.#requests >= (1 + GROWTH) * this.#open.size + HANDSHAKES_MIN) return;
            this.#requests++;
            end("admitted");
        }
    }
}
