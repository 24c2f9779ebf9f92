import type { Finding } from "../../api/types";
import { Copyable } from "../../ui/CommandLine";
import { Icon } from "../../ui/Icon";

/** What is wrong and what to do. A command that several findings share is shown once. */
export function Findings({ findings }: { findings: Finding[] }) {
    const isNew = (command: string, index: number) =>
        !findings.slice(0, index).some((f) => f.commands?.includes(command));
    return (
        <>
            {findings.map(({ code, severity, title, evidence, cause, fix, commands = [] }, index) => {
                const tone = severity === "error" ? "bad" : "warn";
                return (
                    <article key={`${code} ${index}`} class={`finding ${tone}`}>
                        <h3>
                            <Icon name={tone} />
                            <span>
                                <span class="visually-hidden">{severity}: </span>
                                <Prose text={title} />
                            </span>
                        </h3>
                        <p>
                            <Prose text={fix} />
                        </p>
                        {commands
                            .filter((command) => isNew(command, index))
                            .map((command) => (
                                <Copyable key={command} text={command} />
                            ))}
                        <details>
                            <summary>Evidence and cause</summary>
                            <Sentences texts={[...evidence, cause]} />
                        </details>
                    </article>
                );
            })}
        </>
    );
}

export function Sentences({ texts }: { texts: string[] }) {
    return (
        <ul class="sentences">
            {texts.map((text, index) => (
                <li key={index}>
                    <Prose text={text} />
                </li>
            ))}
        </ul>
    );
}

/** A server's sentence, in which backticks mark code. */
export function Prose({ text }: { text: string }) {
    // `disk is full` begins a sentence here, but `nodeA is dead` begins with a name.
    const sentence = text.replace(
        /^(the|an?|no|it|its|there|only)\b/,
        (word) => word.charAt(0).toUpperCase() + word.slice(1),
    );
    return (
        <>{sentence.split("`").map((part, index) => (index % 2 ? <code key={index}>{part}</code> : part))}</>
    );
}
