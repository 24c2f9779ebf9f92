import type { TargetedEvent } from "preact";
import { useId } from "preact/hooks";
import { toJson } from "quorate/json";

import { Prose } from "../../ui/Prose";
import type { Field } from "./description";

const TYPES = {
    text: "text",
    integer: "integer",
    number: "number",
    boolean: "boolean",
    choice: "choice",
    json: "JSON",
};

interface Props {
    field: Field;
    text: string;
    onInput: (text: string) => void;
}

export function FieldInput({ field, text, onInput }: Props) {
    const id = useId();
    const { name, control, description, isRequired, isNullable } = field;
    const preset =
        typeof field.default === "string"
            ? field.default
            : field.default != null
              ? toJson(field.default)
              : "";
    const whenEmpty = isRequired && isNullable ? "null" : preset;
    const common = {
        id,
        class: "mono",
        value: text,
        "aria-describedby": `${id}-type ${id}-help`,
        onInput: (event: TargetedEvent<HTMLInputElement | HTMLSelectElement | HTMLTextAreaElement>) =>
            onInput(event.currentTarget.value),
    };
    const typed = { ...common, placeholder: whenEmpty, spellcheck: false, autocapitalize: "off" as const };
    const choices =
        control === "boolean" ? ["true", "false"] : control === "choice" ? field.choices : undefined;
    return (
        <div class="field">
            <div class="row">
                <label for={id} class="mono">
                    {name}
                </label>
                <span id={`${id}-type`} class="muted">
                    {TYPES[control]}
                    {!isRequired && ", optional"}
                </span>
            </div>
            {choices ? (
                <select {...common}>
                    <option value="">{whenEmpty && `(${whenEmpty})`}</option>
                    {choices.map((choice) => (
                        <option key={choice} value={choice}>
                            {choice}
                        </option>
                    ))}
                </select>
            ) : control === "json" ? (
                <textarea rows={2} {...typed} />
            ) : (
                <input {...typed} />
            )}
            <span id={`${id}-help`} class="muted">
                <Prose text={description} />
            </span>
        </div>
    );
}
