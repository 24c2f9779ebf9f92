// The page and its parameters, as in `#/data?prefix=hits/`. The fragment never reaches a server.

import { Store } from "../store";
import { useStore } from "./hooks";

function parse() {
    const [, page = "", search] = /^#\/([^?]*)\??(.*)/.exec(location.hash) ?? [];
    return { page, params: new URLSearchParams(search) };
}

const route = new Store(parse());
addEventListener("hashchange", () => route.set(parse()));

/** The name of the current page; empty for the first one. */
export function usePage(): string {
    return useStore(route).page;
}

/** The `href` of a page. */
export function link(page: string, params: Record<string, string> = {}): string {
    const search = new URLSearchParams(params).toString();
    return `#/${page}${search && `?${search}`}`;
}

/** Like `useState`, for a parameter in the address. A change adds no entry to the history. */
export function useParam(name: string, absent = ""): [string, (value: string) => void] {
    const set = (value: string) => {
        const { page, params } = parse();
        if (value === absent) params.delete(name);
        else params.set(name, value);
        history.replaceState(null, "", link(page, Object.fromEntries(params)));
        route.set(parse());
    };
    return [useStore(route).params.get(name) ?? absent, set];
}
