import type { ComponentChildren } from "preact";
import { useId } from "preact/hooks";

interface Props {
    title: string;
    /** Shown beside the title: a stale mark, a filter, actions. */
    aside?: ComponentChildren;
    children: ComponentChildren;
}

/** A section of a page. Its role is `region`, and its name is the title. */
export function Card({ title, aside, children }: Props) {
    const id = useId();
    return (
        <section class="card" aria-labelledby={id}>
            <header>
                <h2 id={id}>{title}</h2>
                <div class="row">{aside}</div>
            </header>
            {children}
        </section>
    );
}
