// The requests for keys. The service `kv` needs the permissions for both kinds. A transaction on one
// kind does the rest.

import type { Fields, Int } from "quorate";

import { callArgs } from "../../call";
import { command, hasCode, query } from "../../client";
import type { Range } from "../../ui/Listing";

// The full names. The short ones can belong to a user's services.
const KEYS = "quorate-keys";
const KV = "quorate-kv";

/** `key` stands for both others. */
export type Kind = "key" | "counter" | "register";

/** A counter's number, a register's text, or bytes that are not UTF-8. */
export type Value = Int | string | { base64: string };

export interface Key {
    name: string;
    /** `undefined` if the key does not exist. */
    value?: Value;
    /** Whether it is a counter that hides a register. */
    shared?: boolean;
    mod_revision?: Int;
    ttl_ms?: number;
    lease?: Int;
}

type Row = Omit<Key, "name" | "value"> & { key: string; value: Value | null; counter?: boolean };
type TypedRows = { counters?: Key[]; registers?: { name: string; text: string }[]; binary?: Key[] };

function fromRow({ key, value, counter, ...rest }: Row): Key {
    return { ...rest, name: key, value: counter ? BigInt(value as string) : (value ?? undefined) };
}

export function kindOf(value: Value | undefined): Kind {
    return typeof value === "number" || typeof value === "bigint" ? "counter" : "register";
}

export async function listKeys(kind: Kind, range: Range, signal: AbortSignal) {
    type Page = TypedRows & { keys?: Row[]; next: string | null };
    const page = await query<Page>(kind === "key" ? KV : kind, "list", range, signal);
    if (page.keys) return { ...page, keys: page.keys.map(fromRow) };
    const texts = page.registers?.map(({ name, text }) => ({ name, value: text }));
    const keys: Key[] = [page.counters ?? [], texts ?? [], page.binary ?? []].flat();
    return { ...page, keys: keys.sort((a, b) => (a.name < b.name ? -1 : 1)) };
}

export async function readKey(kind: Kind, name: string, signal?: AbortSignal): Promise<Key> {
    if (kind === "key") return fromRow(await query<Row>(KV, "get", { key: name }, signal));
    const found = await query<Key & { exists: boolean }>(KEYS, "get", { [kind]: name }, signal);
    return { ...found, name, value: found.exists ? found.value : undefined };
}

/** Unlike `readKey`, this does not transfer a text. Only the rows of `kv` have a revision. */
export function readExpiry({ name, value, mod_revision }: Key, signal: AbortSignal) {
    const key = { [mod_revision === undefined ? kindOf(value) : "key"]: name };
    return query<Omit<Key, "name">>(KEYS, "ttl", key, signal);
}

/** Sets the key if it is still as `seen`. With `ttl` undefined, it never expires. */
export function setKey(kind: Kind, seen: Key, value: Value, ttl: number | "keep" | undefined): Write {
    const { name, mod_revision } = seen;
    const isNew = seen.value === undefined;
    const write = (expiry: Fields) => {
        if (kind !== "key") return transaction(kind, seen, [{ set: { [kind]: name, value, ...expiry } }]);
        return request(KV, "set", {
            key: name,
            value,
            ...expiry,
            ...(isNew ? { if_absent: true } : { if_revision: mod_revision }),
        });
    };
    if (ttl !== "keep" || isNew) return write({ ttl_ms: ttl === "keep" ? undefined : ttl });
    if (kind === "key") return write({ keep_ttl: true });
    // Without `keep_ttl`, the write repeats the expiry that the key has just before it.
    const repeat = ({ lease, ttl_ms }: Key) => write(lease === undefined ? { ttl_ms } : { lease });
    return { args: repeat(seen).args, run: async () => repeat(await readKey(kind, name)).run() };
}

/** Like `setKey`, for a value that the user has not edited. A `set` could change its kind. */
export function setExpiry(kind: Kind, seen: Key, ttl: number | "keep" | undefined): Write {
    const key = { [kind]: seen.name };
    if (ttl === "keep") return transaction(kind, seen, [{ get: key }]);
    return transaction(kind, seen, [
        ttl === undefined ? { persist: key } : { expire: { ...key, ttl_ms: ttl } },
    ]);
}

/** Deletes the key if it is still as `seen`. */
export function deleteKey(kind: Kind, seen: Key): Write {
    const { name, mod_revision } = seen;
    if (kind === "key") {
        const args = ["kv", "del", "--if-revision", String(mod_revision), "--", name];
        return { ...request(KV, "delete", { key: name, if_revision: mod_revision }), args };
    }
    return transaction(kind, seen, [{ delete: { [kind]: name } }]);
}

function transaction(kind: Kind, { name, value, mod_revision }: Key, then: Fields[]): Write {
    const key = { [kind]: name };
    let conditions: Fields[];
    if (value === undefined) conditions = [{ absent: key }];
    else if (mod_revision !== undefined) conditions = [{ mod_revision: { ...key, value: mod_revision } }];
    // An absent counter equals 0.
    else conditions = [{ exists: key }, { equal: { ...key, value } }];
    return request(KEYS, "transaction", { if: conditions, then });
}

/** A conditional write: its command line, and a function that sends it and says if the condition held. */
export type Write = { args: string[]; run: () => Promise<boolean> };

function request(service: string, name: string, fields: Fields): Write {
    const run = () =>
        command<{ succeeded?: boolean }>(service, name, fields).then(
            (reply) => reply.succeeded ?? true,
            (error: unknown) => {
                if (hasCode(error, "compare_failed")) return false;
                throw error;
            },
        );
    return { args: callArgs(service, name, fields, true), run };
}
