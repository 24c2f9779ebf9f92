import { prefixes } from "../../state/access";
import { useParam } from "../../state/route";
import "./data.css";
import { KeyList, TITLES } from "./KeyList";
import type { Kind } from "./keys";
import { RecentLog } from "./RecentLog";

const KINDS: Kind[] = ["counter", "register"];

/** The one list of keys needs the same permissions for both kinds. */
function hasSamePermissions(): boolean {
    const of = (kind: Kind, level: "read" | "write") =>
        JSON.stringify([...new Set(prefixes(kind, level))].sort());
    return (["read", "write"] as const).every((level) => of("counter", level) === of("register", level));
}

export function DataPage() {
    const readable = KINDS.find((kind) => prefixes(kind, "read").length > 0);
    const [chosen, choose] = useParam("kind", readable);
    const kind = hasSamePermissions() ? "key" : chosen === "register" ? chosen : "counter";
    return (
        <>
            {kind !== "key" && (
                <div class="row" role="group" aria-label="Kind of data">
                    {KINDS.map((each) => (
                        <button
                            key={each}
                            type="button"
                            aria-pressed={each === kind}
                            onClick={() => choose(each)}
                        >
                            {TITLES[each]}
                        </button>
                    ))}
                </div>
            )}
            <div class="data">
                <KeyList key={kind} kind={kind} />
                <RecentLog />
            </div>
        </>
    );
}
