// Parses server-sent events. Unlike `EventSource`, it also returns those that only have an id: servers
// send the position of a quiet watch in this way.

/** The maximum length of an event. Those of servers are much shorter. */
const EVENT_MAX = 16 << 20;

export interface ServerSent {
    id?: string;
    event?: string;
    data?: string;
}

export class EventParser {
    readonly #decoder = new TextDecoder();
    #line = "";
    #event: ServerSent = {};

    /** Returns the events that `chunk` completes. */
    push(chunk: Uint8Array): ServerSent[] {
        const lines = this.#decoder.decode(chunk, { stream: true }).split("\n");
        lines[0] = this.#line + lines[0];
        this.#line = lines.pop() ?? "";
        const events = [];
        for (const line of lines) {
            const [, field, value = ""] = /^(id|event|data): ?(.*?)\r?$/s.exec(line) ?? [];
            if (field === "id" || field === "event") {
                this.#event[field] = value;
            } else if (field === "data") {
                this.#event.data = this.#event.data === undefined ? value : `${this.#event.data}\n${value}`;
            } else if (line === "" || line === "\r") {
                events.push(this.#event);
                this.#event = {};
            }
        }
        if (this.#line.length + (this.#event.data?.length ?? 0) > EVENT_MAX)
            throw new RangeError("an event exceeds 16 MiB; check that the address is a Quorate server's");
        return events;
    }
}
