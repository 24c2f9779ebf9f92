// What the token may do. This only hides actions: the servers check every request.

import { Store } from "../store";

const LEVELS = ["read", "write", "admin"] as const;

/** A permission that an action needs. Without `name`, it needs the whole service. */
export interface Need {
    /** The full name, such as `quorate-locks`; or `cluster`. */
    service: string;
    level: (typeof LEVELS)[number];
    name?: string;
}

/** The token's permissions, such as `counter:hits/*=write`. */
export const permissions = new Store<string[]>([]);

/** The name prefixes for which the token has `level`. The empty prefix is the whole service. */
export function prefixes(service: string, level: Need["level"]): string[] {
    return permissions.value.flatMap((permission) => {
        const [, granted, prefix = "", grantedLevel] = /^([^:=]+)(?::(.*)\*)?=(\w+)$/s.exec(permission) ?? [];
        const isEnough = LEVELS.findIndex((known) => known === grantedLevel) >= LEVELS.indexOf(level);
        return isEnough && (granted === "*" || granted === service) ? [prefix] : [];
    });
}

export function may({ service, level, name = "" }: Need): boolean {
    return prefixes(service, level).some((prefix) => name.startsWith(prefix));
}
