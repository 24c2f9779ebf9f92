import { prefixes } from "../../state/access";
import { useParam } from "../../state/route";
import "./data.css";
import { KeyList, TITLES } from "./KeyList";
import type { Kind } from "./keys";
import { RecentLog } from "./RecentLog";

const KINDS: Kind[] = ["counter", "register"];

export function DataPage() {
    const readable = KINDS.find((kind) => prefixes(kind, "read").length > 0);
    const [chosen, choose] = useParam("kind", readable);
    const kind = chosen === "register" ? chosen : "counter";
    return (
        <>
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
            <div class="data">
                <KeyList key={kind} kind={kind} />
                <RecentLog />
            </div>
        </>
    );
}
