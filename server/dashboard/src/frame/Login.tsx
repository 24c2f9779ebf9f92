import { useState } from "preact/hooks";

import { logIn } from "../client";
import { ErrorNote } from "../ui/Note";

/** `rejected` says why the last token does not work. */
export function Login({ rejected }: { rejected?: Error }) {
    const [token, setToken] = useState("");
    const [error, setError] = useState<unknown>();
    const submit = (event: Event) => {
        event.preventDefault();
        logIn(token.trim()).catch(setError);
    };
    return (
        <main class="lone">
            <form class="card" onSubmit={submit}>
                <img src="/ui/icon.svg" alt="" width={40} height={40} />
                <h1>Log in to Quorate</h1>
                <p class="muted">This cluster is secured. Your token stays in this tab until you close it.</p>
                <label class="field">
                    Token
                    <input
                        type="password"
                        autocomplete="off"
                        autofocus
                        required
                        maxLength={1_000}
                        value={token}
                        onInput={(event) => setToken(event.currentTarget.value)}
                    />
                </label>
                <ErrorNote error={error ?? rejected} />
                <button class="primary">Log in</button>
                <p class="muted">
                    The first token is in the file <code>admin.token</code>. For a trial cluster,{" "}
                    <code>quorate dev up</code> has printed its path. An administrator creates other tokens
                    with <code>quorate token create</code>.
                </p>
                <p class="muted">
                    If the servers run as <code>quorate node</code>, run{" "}
                    <code>sudo quorate node dashboard</code> on any of them. It prints a token that shows what
                    is wrong, even in an outage.
                </p>
            </form>
        </main>
    );
}
