import { useEffect, useRef } from "preact/hooks";
import { QuorateError } from "quorate";
import { toJson } from "quorate/json";

import type { Loaded } from "../../state/hooks";
import { Badge } from "../../ui/Badge";
import { Card } from "../../ui/Card";
import { ErrorNote } from "../../ui/Note";
import { Stale } from "../../ui/Stale";
import { TextBlock } from "../../ui/UserText";

/** The response to the last request, or its error. */
export function Reply({ of: reply }: { of: Loaded<object> }) {
    const { data, error } = reply;
    const problem = error instanceof QuorateError ? error.problem : undefined;
    const aside = (
        <div class="row" role="status">
            <Stale of={reply} />
            {data && <Badge tone="ok">done</Badge>}
            {problem && <Badge tone="bad">{problem.refusal ?? problem.code}</Badge>}
        </div>
    );
    const body = data ?? problem;
    // On a phone, the reply is below the form.
    const element = useRef<HTMLDivElement>(null);
    useEffect(() => {
        if (body) element.current?.scrollIntoView({ block: "nearest" });
    }, [body]);
    return (
        <div ref={element} class="reply">
            <Card title="Reply" aside={aside}>
                <ErrorNote error={error} />
                {body && <TextBlock text={toJson(body, 2)} />}
                {!data && !error && <p class="empty">Send the request to see its reply.</p>}
            </Card>
        </div>
    );
}
