import type { TargetedEvent } from "preact";
import { useState } from "preact/hooks";

import { useLoad } from "../../state/hooks";
import { ActionDialog } from "../../ui/Action";
import { Note } from "../../ui/Note";
import { visible } from "../../ui/UserText";
import { formatOf, parseTtl, parseValue, ttlText, valueText } from "./input";
import { compareAndSet, type Expiry, type Key, type Kind, readExpiry, readValue, type Value } from "./keys";
import { KeyValue } from "./KeyValue";

const VALUE_LABELS = { number: "Value", text: "Value", json: "Value, as JSON" };

interface Props {
    kind: Kind;
    /** For a new key, the beginning of its name. */
    name: string;
    /** The value that the user has seen; `undefined` for a new key. */
    value?: Value;
    onClose: () => void;
}

/** Edits a key. A write replaces the key's TTL, so the form begins with the current one. */
export function EditKey(props: Props & Key) {
    const { data, error } = useLoad((signal) => readExpiry(props, signal), []);
    return data || error ? <KeyEditor {...props} expiry={data} /> : null;
}

/** Creates or changes a key with compare-and-set. A conflict keeps what the user has typed. */
export function KeyEditor({
    kind,
    name: firstName,
    value: seen,
    expiry,
    onClose,
}: Props & { expiry?: Expiry }) {
    const isNew = seen === undefined;
    const format = formatOf(kind, seen);
    const [form, setForm] = useState(() => ({
        name: firstName,
        value: valueText(format, seen),
        ttl: expiry?.lease === undefined ? ttlText(expiry?.ttl_ms) : "",
    }));
    const [lastConflict, setConflict] = useState<{ name: string; value: Value | undefined }>();
    const conflict = lastConflict?.name === form.name ? lastConflict : undefined;
    const expect = conflict ? conflict.value : seen;

    const request = () =>
        compareAndSet({
            kind,
            name: form.name,
            expect,
            value: parseValue(format, form.value),
            ttlMs: parseTtl(form.ttl),
        });
    const save = async () => {
        if (await request().run()) return;
        setConflict({ name: form.name, value: await readValue(kind, form.name) });
        throw new Error(`Nothing was saved: the ${kind} ${isNew ? "exists already" : "has changed"}.`);
    };
    const bind = (field: keyof typeof form) => ({
        value: form[field],
        spellcheck: false,
        autocapitalize: "off" as const,
        onInput: ({ currentTarget: { value } }: TargetedEvent<HTMLInputElement | HTMLTextAreaElement>) =>
            setForm((old) => ({ ...old, [field]: value })),
    });

    return (
        <ActionDialog
            title={isNew ? `New ${kind}` : `Edit the ${kind} ${visible(form.name)}`}
            label={conflict?.value === undefined ? "Save" : "Overwrite"}
            args={argsIfValid(request)}
            run={save}
            onClose={onClose}
        >
            {isNew && (
                <label class="field">
                    Name
                    <input class="mono" required {...bind("name")} />
                </label>
            )}
            <label class="field">
                {VALUE_LABELS[format]}
                {format === "number" ? (
                    <input class="mono" required {...bind("value")} />
                ) : (
                    <textarea rows={6} {...bind("value")} />
                )}
            </label>
            <label class="field">
                TTL
                <input class="mono" placeholder="none; or 90s, 10m, 12h, 7d" {...bind("ttl")} />
            </label>
            {!isNew && !expiry && (
                <Note tone="warn">The TTL could not be read. If there is one, Save replaces it.</Note>
            )}
            {expiry?.lease !== undefined && (
                <Note tone="warn">
                    This {kind} ends with the lease {String(expiry.lease)}. If you save it, it no longer does.
                </Note>
            )}
            {conflict && (
                <Note tone="warn">
                    {conflict.value === undefined ? (
                        `The ${kind} no longer exists. Save creates it again.`
                    ) : (
                        <>
                            Its value is now:
                            <div class="mono current-value">
                                <KeyValue value={conflict.value} />
                            </div>
                        </>
                    )}
                </Note>
            )}
        </ActionDialog>
    );
}

function argsIfValid(request: () => { args: string[] }): string[] | undefined {
    try {
        return request().args;
    } catch {
        // Save reports the error.
        return undefined;
    }
}
