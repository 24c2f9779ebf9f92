import "./frame.css";

import { get, logins } from "../api/client";
import { rejection } from "../api/transport";
import type { Whoami } from "../api/types";
import { permissions } from "../state/access";
import { useLoad, useStore } from "../state/hooks";
import { ErrorNote } from "../ui/Note";
import { Frame } from "./Frame";
import { Login } from "./Login";

/** Asks who the user is, and then shows the login or the pages. */
export function App() {
    const rejected = useStore(rejection);
    const { data: user, error } = useLoad(
        async (signal) => {
            if (rejected) return undefined;
            const user = await get<Whoami>("/v1/cluster/whoami", {}, { signal });
            permissions.set(user.allow);
            return user;
        },
        [rejected, useStore(logins)],
    );
    if (rejected || (user?.secured && user.allow.length === 0)) return <Login rejected={rejected} />;
    if (user) return <Frame user={user} />;
    return (
        <main class="lone stack">
            <h1>Connecting…</h1>
            <ErrorNote error={error} />
        </main>
    );
}
