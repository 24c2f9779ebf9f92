// The content security policy lets the page connect only to the members at the time of its load. A
// policy cannot change, so the page reloads when a member is added.

import { get } from "../client";
import type { Overview } from "../types";

/** What a reload would lose. */
const UNSAVED = "dialog, form, .late-failures";

/** The server fills this element with the members in the page's policy. */
const allowed = document.querySelector<HTMLMetaElement>("meta[name=members]")?.content.split(" ") ?? [];

let isAsking = false;

/** Reloads if the policy lacks a member, and the page's own server now has a policy that lacks fewer. */
export async function renewPolicy({ cluster }: Overview): Promise<void> {
    if (isAsking || cluster.servers.every(({ url }) => !url || allowed.includes(url))) return;
    isAsking = true;
    // If that server is down, a reload would end in the browser's error page.
    const current = await get<string[]>("/ui/members.json", { server: location.origin }).catch(() => []);
    isAsking = false;
    const hasGrown = current.some((member) => !allowed.includes(member));
    if (hasGrown && !document.querySelector(UNSAVED)) location.reload();
}
