import type { Finding } from "../../types";
import { Copyable } from "../../ui/CommandLine";
import { Icon } from "../../ui/Icon";
import { Prose } from "../../ui/Prose";

/** What is wrong and what to do. */
export function Findings({ findings }: { findings: Finding[] }) {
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
                                <Sentence text={title} />
                            </span>
                        </h3>
                        <p>
                            <Sentence text={fix} />
                        </p>
                        {commands.map((command) => (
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
                    <Sentence text={text} />
                </li>
            ))}
        </ul>
    );
}

/** Servers begin their sentences in lower case. */
export function Sentence({ text }: { text: string }) {
    // Any other first word may be the name of a server.
    const sentence = text.replace(
        /^(the|an?|no|it|its|there|only|some|disk)(?= )/,
        (word) => word.charAt(0).toUpperCase() + word.slice(1),
    );
    return <Prose text={sentence} />;
}
