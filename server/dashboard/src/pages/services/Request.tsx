import { useState } from "preact/hooks";
import { type Fields, toJson } from "quorate/json";

import { asTexts, callArgs, queryArgs } from "../../call";
import { command, hasQuorum, query } from "../../client";
import { type Loaded, useStore } from "../../state/hooks";
import { ActionDialog } from "../../ui/Action";
import { Card } from "../../ui/Card";
import { CommandLine } from "../../ui/CommandLine";
import { ErrorNote } from "../../ui/Note";
import { Prose } from "../../ui/Prose";
import type { Operation } from "./description";
import { FieldInput } from "./FieldInput";
import { parseForm, parseObject, type Texts } from "./input";
import { Reply } from "./Reply";

/** The form of one command or query, and its reply. */
export function Request({ operation }: { operation: Operation }) {
    const { service, kind, description, fields = [] } = operation;
    const [name, setName] = useState(operation.name);
    const [texts, setTexts] = useState<Texts>(new Map());
    /** While this is set, the user edits the request as JSON. */
    const [json, setJson] = useState(operation.fields ? undefined : "{}");
    const [showsMistake, showMistake] = useState(false);
    const [isAsking, setAsking] = useState(false);
    const [reply, setReply] = useState<Loaded<object>>({});
    const isOff = !useStore(hasQuorum) && kind === "command";

    let request: Fields | undefined;
    let mistake: unknown;
    try {
        request = json === undefined ? parseForm(fields, texts) : parseObject(json);
    } catch (error) {
        mistake = error;
    }
    // The command line types a `key=value` by its field, so only JSON says what such a value is.
    const needsJson =
        json !== undefined || fields.some((field) => field.control === "json" && texts.get(field.name));
    const args =
        request &&
        (kind === "query" ? queryArgs(service, name, request) : callArgs(service, name, request, needsJson));

    const send = async (request: Fields) => {
        setReply({});
        try {
            const data = await (kind === "query"
                ? query<object>(service, name, asTexts(request))
                : command<object>(service, name, request));
            setReply({ data, at: Date.now() });
        } catch (error) {
            setReply({ error });
        }
    };
    const submit = (event: Event) => {
        event.preventDefault();
        showMistake(!request);
        if (!request || isOff) return;
        if (kind === "query") void send(request);
        else setAsking(true);
    };
    const toggleJson = () => setJson(json === undefined ? toJson(request ?? {}, 2) : undefined);

    const aside = operation.fields && (
        <button type="button" aria-pressed={json !== undefined} onClick={toggleJson}>
            JSON
        </button>
    );
    return (
        <div class="request">
            <Card title={`${service} ${operation.name || kind}`} aside={aside}>
                <form class="stack" onSubmit={submit}>
                    {description && (
                        <p>
                            <Prose text={description} />
                        </p>
                    )}
                    {!operation.name && (
                        <label class="field">
                            Name of the {kind}
                            <input
                                class="mono"
                                required
                                pattern="\w+"
                                value={name}
                                onInput={(event) => setName(event.currentTarget.value)}
                            />
                        </label>
                    )}
                    {json === undefined ? (
                        fields.map((field) => (
                            <FieldInput
                                key={field.name}
                                field={field}
                                text={texts.get(field.name) ?? ""}
                                onInput={(text) => setTexts((old) => new Map(old).set(field.name, text))}
                            />
                        ))
                    ) : (
                        <label class="field">
                            Fields, as a JSON object
                            <textarea
                                rows={8}
                                spellcheck={false}
                                value={json}
                                onInput={(event) => setJson(event.currentTarget.value)}
                            />
                        </label>
                    )}
                    {name && <CommandLine args={args} />}
                    {showsMistake && <ErrorNote error={mistake} />}
                    <div class="row end">
                        <button
                            class="primary"
                            aria-disabled={isOff}
                            aria-describedby={isOff ? "outage" : undefined}
                        >
                            Send
                        </button>
                    </div>
                </form>
            </Card>
            <Reply of={reply} />
            {isAsking && request && (
                <ActionDialog
                    title={`Send ${service} ${name}?`}
                    label="Send"
                    args={args}
                    run={() => send(request)}
                    onClose={() => setAsking(false)}
                >
                    <p>A command can change or delete data, and you cannot undo it.</p>
                </ActionDialog>
            )}
        </div>
    );
}
