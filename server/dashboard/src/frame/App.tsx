import "./frame.css";

import { useEffect, useRef } from "preact/hooks";

import { client, get, rejection } from "../client";
import { permissions } from "../state/access";
import { useLoad, useStore } from "../state/hooks";
import type { Whoami } from "../types";
import { ErrorNote } from "../ui/Note";
import { Frame } from "./Frame";
import { Login } from "./Login";
import { questionIn, Waiting } from "./Waiting";

/** Asks who the user is, and then shows the login or the pages. */
export function App() {
    const rejected = useStore(rejection);
    const { data: user, error } = useLoad(
        async (signal) => {
            if (rejected) return undefined;
            const user = await get<Whoami>("/v1/cluster/whoami", { signal });
            permissions.set(user.allow);
            return user;
        },
        [rejected, useStore(client)],
    );
    const question = questionIn(error);
    const hasWaited = useRef(false);
    hasWaited.current ||= question !== undefined;
    // The policy of a page from a starting server would not let it follow a failover.
    useEffect(() => {
        if (hasWaited.current && (user || rejected)) location.reload();
    }, [user, rejected]);
    if (rejected || (user?.secured && user.allow.length === 0 && !user.diagnosis_only))
        return <Login rejected={rejected} />;
    if (user) return <Frame user={user} />;
    if (question) return <Waiting question={question} />;
    return (
        <main class="lone stack">
            <h1>Connecting…</h1>
            <ErrorNote error={error} />
        </main>
    );
}
