// The client's token. After a rotation, the cluster refuses it until its file has the new one.

/** How long the file of a refused token may stay unchanged before the refusal is lasting. */
const ROTATION_MS = 10_000;
/** The error of `fetch` for a malformed header would repeat the token. */
const WELL_FORMED = /^[!-~]+$/;

/** Reads a token from its file again. Returns `undefined` if the file has none now. */
export type Reread = () => string | undefined;

export class Token {
    /** How often the token was replaced. */
    generation = 0;
    readonly #reread: Reread | undefined;
    #value: string | undefined;
    #refusedSince: number | undefined;

    constructor(value: string | undefined, reread: Reread | undefined) {
        if (value !== undefined && !WELL_FORMED.test(value))
            throw new TypeError(
                "the token is malformed; expected one word, as `quorate token create` prints",
            );
        this.#value = value;
        this.#reread = reread;
    }

    get value(): string | undefined {
        return this.#value;
    }

    /** Whether a caller that was refused should wait for a new token. */
    get mayChange(): boolean {
        if (!this.#reread) return false;
        return this.#refusedSince === undefined || performance.now() - this.#refusedSince < ROTATION_MS;
    }

    noteAcceptance(): void {
        this.#refusedSince = undefined;
    }

    /** Records the refusal of a request that was sent in `generation`. Returns whether there is a newer token. */
    noteRefusal(generation: number): boolean {
        if (generation !== this.generation) return true;
        const read = this.#reread?.();
        if (read === undefined || read === this.#value || !WELL_FORMED.test(read)) {
            this.#refusedSince ??= performance.now();
            return false;
        }
        this.#value = read;
        this.#refusedSince = undefined;
        this.generation++;
        return true;
    }
}
