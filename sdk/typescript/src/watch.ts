// Watches: the events of a service, in order, each once.
//
// An event has the same position on all servers. If a server fails, the watch continues on another one
// after the last position that it has passed on.

import { type Connection, RETRY_PAUSE_MS } from "./connection.js";
import { notApplied, RefusedError } from "./errors.js";
import { KEEP_ALIVE, type Params, type Stream, withParams } from "./http.js";
import { type Json, parseJson } from "./json.js";
import { BROWSER_WATCHES, platform } from "./platform.js";
import { PROBE_EVERY_MS } from "./probes.js";
import type { Replies } from "./schema.js";
import { EventParser, type ServerSent } from "./sse.js";
import { after, follow, onAbort, sleep } from "./time.js";
import type { ClusterStatus } from "./transport.js";

/** The silence that ends a stream. The longest is for servers that send no sign of life each second. */
const SILENCE_MS = { min: 1_500, max: 20_000 };
/** After a stall of this program, timers run before sockets are read. This leaves time for that. */
const CATCH_UP_MS = 20;

export interface WatchOptions {
    /** Begin after this revision, or this position of an event. By default, when the iteration does. */
    from?: number | string | undefined;
    /** Ends the watch: the iteration throws the signal's reason. */
    signal?: AbortSignal | undefined;
}

export interface TopicOptions extends WatchOptions {
    /** Only events with one of these topics, at most 16. */
    topics?: readonly string[] | undefined;
    /** Instead of `topics`: only topics that begin with this text. */
    prefix?: string | undefined;
}

export interface WatchEvent<T = Json> {
    topic: string;
    data: T;
    /** Pass it as `from` to continue after this event. */
    position: string;
}

/** Whether `position` is after `seen`. A revision without a number stands for all its events. */
function isAfter(position: string, seen: string): boolean {
    const [revision = 0, number = Infinity] = position.split(".").map(Number);
    const [seenRevision = 0, seenNumber = Infinity] = seen.split(".").map(Number);
    return revision === seenRevision ? number > seenNumber : revision > seenRevision;
}

export async function* watch<T>(
    connection: Connection,
    service: string,
    { topics, prefix, from, signal: callers }: TopicOptions,
): AsyncGenerator<WatchEvent<T>, void> {
    if (!platform.watches.tryAcquire()) {
        const detail = `a page can have ${BROWSER_WATCHES} watches; combine some with topics or prefix`;
        throw notApplied("overloaded", detail);
    }
    const stop = new AbortController();
    const { signal } = stop;
    const unfollow = follow(stop, callers, connection.closing);
    // The caller may never resume an iteration that it has aborted.
    onAbort(signal, () => platform.watches.release());
    const silence = { limitMs: SILENCE_MS.min };
    const patience = { deadline: Infinity, signal };
    const filter = { service, topic: topics, prefix };
    try {
        // Without a position, a second connection would begin later than the first, and miss events.
        const now = () => currentRevision(connection, signal);
        let position = String(from ?? (await connection.outlastRotation(patience, now)));
        let isFromServer = false;
        const connect = () => open(connection, filter, position, isFromServer, signal);
        let stream = await connection.outlastRotation(patience, connect);
        for (;;) {
            for await (const { id, event = "", data } of read(connection, stream, silence, signal)) {
                signal.throwIfAborted();
                if (id === undefined || !isAfter(id, position)) continue;
                [position, isFromServer] = [id, true];
                if (data !== undefined) yield { topic: event, data: parseJson(data) as T, position };
            }
            signal.throwIfAborted();
            const kind = stream.controller.signal.aborted ? "hung" : "broken";
            connection.transport.servers.noteFailure(stream.server, { kind, status: 0 });
            await sleep(RETRY_PAUSE_MS, signal);
            stream = await connection.outlastRotation(patience, connect);
        }
    } catch (error) {
        // The end of the client ends its watches without an error.
        if (!signal.aborted || signal.reason !== connection.closing.reason) throw error;
    } finally {
        unfollow();
        stop.abort();
    }
}

async function currentRevision(connection: Connection, signal: AbortSignal): Promise<number> {
    try {
        return (await connection.query<Replies["counter_get"]>("counter", "get", {}, { signal })).revision;
    } catch (error) {
        if (!(error instanceof RefusedError && ["unknown_service", "forbidden"].includes(error.code)))
            throw error;
        // This is the second choice, because it waits for servers that are down.
        const request = { method: "GET", path: "/v1/cluster" };
        const status = await connection.request<ClusterStatus>(request, { effect: "none" }, { signal });
        return Math.max(0, ...status.servers.map(({ revision }) => revision ?? 0));
    }
}

function open(
    connection: Connection,
    filter: Params,
    position: string,
    isFromServer: boolean,
    signal: AbortSignal,
) {
    const { transport } = connection;
    const path = withParams("/v1/watch", isFromServer ? filter : { ...filter, from: position });
    const headers = { prefer: KEEP_ALIVE, ...(isFromServer && { "last-event-id": position }) };
    const request = { method: "GET", path, headers };
    return connection.begin({ signal }, (patience) =>
        transport.send({
            ...patience,
            effect: "none",
            slowUntil: 0,
            attempt: (server, limit) => transport.http.stream(server, request, limit),
        }),
    );
}

/** Returns the events of a stream, until it ends, fails or falls silent. Sets the next stream's limit. */
async function* read(
    { transport }: Connection,
    stream: Stream,
    silence: { limitMs: number },
    signal: AbortSignal,
): AsyncGenerator<ServerSent> {
    const { server, body, hasKeepAlive, controller } = stream;
    const limitMs = hasKeepAlive ? silence.limitMs : SILENCE_MS.max;
    const timeOut = () => controller.abort("timeout");
    const [reader, parser] = [body.getReader(), new EventParser()];
    const unfollow = follow(controller, signal);
    try {
        // The watch may be the client's only request, and must survive the failure of this server.
        await transport.awaitMembers({ deadline: Infinity, signal });
        for (let isFirst = true; ; isFirst = false) {
            const cancels: (() => void)[] = [after(limitMs, () => cancels.push(after(CATCH_UP_MS, timeOut)))];
            if (!hasKeepAlive) cancels.push(transport.http.probes.guard(server, PROBE_EVERY_MS, timeOut));
            // Whatever has broken the stream, the next server has the same events.
            const chunk = await reader.read().catch(() => undefined);
            cancels.forEach((cancel) => cancel());
            // The link may be too slow to bring a first byte in time.
            if (isFirst && controller.signal.aborted) silence.limitMs = Math.min(2 * limitMs, SILENCE_MS.max);
            if (!chunk?.value) return;
            silence.limitMs = SILENCE_MS.min;
            transport.refresh();
            yield* parser.push(chunk.value);
        }
    } finally {
        unfollow();
        // This fails if the stream is broken, which has closed it already.
        await reader.cancel().catch(() => {});
    }
}
