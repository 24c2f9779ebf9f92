import type { TargetedEvent } from "preact";
import { useState } from "preact/hooks";

import { useLoad } from "../../state/hooks";
import { ActionDialog } from "../../ui/Action";
import { Dialog } from "../../ui/Dialog";
import { ErrorNote, Note } from "../../ui/Note";
import { visible } from "../../ui/UserText";
import { formatOf, parseTtl, parseValue, ttlText, valueText } from "./input";
import { deleteKey, type Key, type Kind, kindOf, readKey, setExpiry, setKey } from "./keys";
import { KeyValue } from "./KeyValue";

/** For a new key, `name` is the beginning of its name. */
export type Task = { to: "create" | "edit" | "delete"; name: string };
type Props = Task & { kind: Kind; onClose: () => void };

/** Reads the key, and then asks. The write succeeds only if the key is still as the dialog shows it. */
export function KeyDialog(props: Props) {
    const { to, kind, name, onClose } = props;
    const { data, error } = useLoad(
        async (signal) => (to === "create" ? { name } : readKey(kind, name, signal)),
        [],
    );
    const [first, setFirst] = useState<Key>();
    // `useLoad` reads again when the tab returns, but the user has not seen that answer.
    if (data && !first) setFirst(data);
    if (first) return <Form {...props} first={first} />;
    if (!error) return null;
    return (
        <Dialog title={`Cannot read the ${kind} ${visible(name)}`} onClose={onClose}>
            <ErrorNote error={error} />
            <button onClick={onClose}>Close</button>
        </Dialog>
    );
}

/** A conflict shows the key as it is now, and keeps what the user has typed. */
function Form({ to, kind, first, onClose }: Props & { first: Key }) {
    const format = formatOf(kind, first.value);
    // Until the user types a TTL, the key keeps its expiry.
    const [form, setForm] = useState<{ name: string; value: string; ttl?: string }>({
        name: first.name,
        value: valueText(format, first.value),
    });
    const [latest, setLatest] = useState(first);
    const seen = latest.name === form.name ? latest : { name: form.name };
    const isConflict = seen === latest && seen !== first;
    const exists = seen.value !== undefined;
    // A key that has expired meanwhile must not return without a TTL.
    const shown = { ...form, ttl: form.ttl ?? ttlText(exists ? seen : first) };
    const keepsExpiry = exists && form.ttl === undefined;
    const subject = `the ${kind} ${visible(form.name)}`;

    const write = () => {
        if (to === "delete") return deleteKey(kind, seen);
        const ttl = keepsExpiry ? "keep" : parseTtl(shown.ttl);
        if (exists && form.value === valueText(format, seen.value)) return setExpiry(kind, seen, ttl);
        return setKey(kind, seen, parseValue(format, form.value), ttl);
    };
    const run = async () => {
        if (await write().run()) return;
        setLatest(await readKey(kind, form.name));
        const reason = to === "create" && !exists ? "exists already" : "has changed";
        throw new Error(`Nothing was ${to === "delete" ? "deleted" : "saved"}: ${subject} ${reason}.`);
    };
    const bind = (field: keyof typeof form) => ({
        class: "mono",
        value: shown[field],
        spellcheck: false,
        autocapitalize: "off" as const,
        onInput: ({ currentTarget: { value } }: TargetedEvent<HTMLInputElement | HTMLTextAreaElement>) =>
            setForm((old) => ({ ...old, [field]: value })),
    });
    let args;
    try {
        args = write().args;
    } catch {
        // Save reports the error.
    }

    const title = { create: `New ${kind}`, edit: `Edit ${subject}`, delete: `Delete ${subject}?` }[to];
    const [plain, forced] = to === "delete" ? ["Delete", "Delete anyway"] : ["Save", "Overwrite"];
    const label = isConflict && exists ? forced : plain;
    const isLine = format === "number" || kindOf(first.value) === "counter";
    return (
        <ActionDialog {...{ title, label, args, run, onClose }} destroys={to === "delete"}>
            {to === "create" && (
                <label class="field">
                    Name
                    <input required {...bind("name")} />
                </label>
            )}
            {to !== "delete" && (
                <>
                    <label class="field">
                        {format === "json" ? "Value, as JSON" : "Value"}
                        {isLine ? <input {...bind("value")} /> : <textarea rows={6} {...bind("value")} />}
                    </label>
                    <label class="field">
                        TTL
                        <input placeholder="none; or 90s, 10m, 12h, 7d" {...bind("ttl")} />
                    </label>
                    {keepsExpiry && shown.ttl && (
                        <p class="muted">Unless you edit the TTL, the key expires as before.</p>
                    )}
                </>
            )}
            {seen.shared && <Note tone="warn">This also removes the register with the same name.</Note>}
            {!exists && to !== "create" && <Note tone="warn">The {kind} no longer exists.</Note>}
            {exists && (isConflict || to === "delete") && (
                <Note tone="warn">
                    {to === "delete" && "You cannot undo this. "}Its value is now:
                    <div class="mono current-value">
                        <KeyValue value={seen.value} />
                    </div>
                    {isConflict && `TTL: ${ttlText(seen) || "none"}`}
                </Note>
            )}
        </ActionDialog>
    );
}
