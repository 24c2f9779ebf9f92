// Completes the caller's settings from the environment and the saved login, by the rules of `quorate`.

import { closeSync, existsSync, openSync, readSync, statSync } from "node:fs";
import { isAbsolute, join, resolve } from "node:path";
import { parse } from "smol-toml";
import { redact } from "../errors.js";
import type { Settings } from "../platform.js";
import { isTls, parseServer } from "../servers.js";
import type { Reread } from "../token.js";
import { clusterName } from "./authority.js";
import { type Trial, trialsBeside } from "./trial.js";

const FILE_MAX_BYTES = 1 << 20;
/** Variables that are meant as these settings. A number in `QUORATE_TOKEN` is the fencing token of a job. */
const RESEMBLES = {
    QUORATE_SERVERS: /^QUORATE_(S[ERV]{3,6}S?(_URLS?)?|URLS?|ADDR[A-Z]*|ENDPOINTS?|HOSTS|CONFIG)=\s*\S/i,
    QUORATE_TOKEN_FILE: /^QUORATE_T[OKEN]{3,5}(_?(FILE|PATH))?=\s*[^\s\d]/i,
};

type Environment = Record<string, string | undefined>;

interface Login {
    servers: string[];
    token: string;
    ca: string;
}

export function completeSettings(given: Settings, environment: Environment): Settings {
    const variable = (name: string) => environment[name]?.trim() || undefined;
    const home = variable("HOME");
    const expand = (path: string) => (home ? path.replace(/^~(?=\/)/, () => home) : path);
    const read = (what: string, path: string | undefined) =>
        path === undefined ? undefined : tidy(readText(what, expand(path)));
    const tokenFile =
        given.token === undefined ? (given.tokenFile ?? variable("QUORATE_TOKEN_FILE")) : undefined;
    const listed = variable("QUORATE_SERVERS")
        ?.split(",")
        .filter((address) => address.trim());
    const pem = given.ca?.includes("-----BEGIN") ? tidy(given.ca) : undefined;
    const caFile = pem ? undefined : (given.ca ?? variable("QUORATE_CA"));
    const settings = {
        ...given,
        servers: given.servers.length > 0 ? given.servers : (listed ?? []),
        token: given.token ?? read("the token", tokenFile),
        rereadToken: tokenFile ? rereader(expand(tokenFile), (path) => read("the token", path)) : undefined,
        ca: pem ?? read("the CA", caFile),
        rereadCa: caFile ? rereader(expand(caFile), (path) => read("the CA", path)) : undefined,
        discover: given.discover ?? parseSwitch("QUORATE_DISCOVER", variable("QUORATE_DISCOVER")),
    };
    const config = [variable("XDG_CONFIG_HOME"), home && join(home, ".config")].find(
        (path) => path && isAbsolute(path),
    );
    return config ? withLogin(settings, join(config, "quorate/profile.toml"), environment) : settings;
}

function parseSwitch(name: string, text: string | undefined): boolean | undefined {
    if (text === undefined) return undefined;
    if (/^(true|1|yes|on)$/i.test(text)) return true;
    if (/^(false|0|no|off)$/i.test(text)) return false;
    throw new TypeError(`${name} is ${JSON.stringify(redact(text))}; expected true or false`);
}

/** Adds the saved login, if its token is safe at all servers. */
function withLogin(settings: Settings, path: string, environment: Environment): Settings {
    const servers = settings.servers.map((address) => parseServer(address, "https"));
    if (settings.ca !== undefined || !servers.every(isTls) || !existsSync(path)) return settings;
    const login = readLogin(path);
    const isListed = (address: string) => login.servers.includes(parseServer(address, "https"));
    // An address without a scheme is plain HTTP, unless the login lists it.
    const isCovered = (address: string) =>
        isListed(address) || (address.includes("://") && clusterName(login.ca));
    if (!settings.servers.every(isCovered)) return settings;
    if (servers.length === 0) {
        requireNoVariableFor("QUORATE_SERVERS", environment);
        requireNoTrial(login, path);
    }
    if (settings.token === undefined) requireNoVariableFor("QUORATE_TOKEN_FILE", environment);
    const reread = () => {
        const current = readLogin(path);
        const name = clusterName(login.ca);
        // The token of a login to another cluster must not reach this one.
        const isSame =
            clusterName(current.ca) === name && (name || current.servers.join() === login.servers.join());
        return isSame ? current : undefined;
    };
    return {
        ...settings,
        servers: servers.length > 0 ? servers : login.servers,
        token: settings.token ?? login.token,
        rereadToken:
            settings.token === undefined ? rereader(path, () => reread()?.token) : settings.rereadToken,
        ca: login.ca,
        rereadCa: rereader(path, () => reread()?.ca),
    };
}

/** Fails if the user expects a misspelled variable to replace a part of the saved login. */
function requireNoVariableFor(setting: keyof typeof RESEMBLES, environment: Environment): void {
    for (const [name, value = ""] of Object.entries(environment)) {
        if (name === setting || !RESEMBLES[setting].test(`${name}=${value}`)) continue;
        throw new Error(
            `the variable ${name} is no setting of this client, so it would use your saved login; ` +
                `set ${setting} instead, or unset it`,
        );
    }
}

/** Fails if a program that names no servers could also mean a trial cluster. */
function requireNoTrial(login: Login, path: string): void {
    const trial = trialsBeside(path).find((each) => !isLoginTo(each, login));
    if (trial === undefined) return;
    throw new Error(
        "a trial cluster is running, but your saved login is for another cluster. Choose one:\n" +
            `  the trial cluster:  ${trial.select}\n` +
            `  the other cluster:  export QUORATE_SERVERS=${login.servers.join()}, or run \`${trial.stop}\``,
    );
}

function isLoginTo(trial: Trial, login: Login): boolean {
    if (trial.ca === null || !existsSync(trial.ca)) return false;
    const name = clusterName(login.ca);
    return name !== undefined && name === clusterName(readText("the CA", trial.ca));
}

/** Returns `undefined` for a pipe, because a second read would block. */
function rereader(path: string, read: (path: string) => string | undefined): Reread | undefined {
    // The program may change its working directory.
    const absolute = resolve(path);
    const isFile = () => statSync(absolute, { throwIfNoEntry: false })?.isFile();
    if (!isFile()) return undefined;
    return () => {
        try {
            return isFile() ? read(absolute) : undefined;
        } catch {
            // While a file is rewritten, it can be empty or incomplete.
            return undefined;
        }
    };
}

function readLogin(path: string): Login {
    const text = readText("the saved login", path);
    try {
        const { servers, token, ca } = parse(text) as unknown as Login;
        if (servers.length > 0)
            return {
                servers: servers.map((url) => parseServer(url, "https")),
                token: tidy(token),
                ca: tidy(ca),
            };
    } catch {
        // The parser's message could repeat a part of the token.
    }
    throw new Error(`${path} is not a saved login; run \`quorate login\` again, or delete the file`);
}

/** Reads a file or a pipe. Errors never repeat its content. */
function readText(what: string, path: string): string {
    const failure = (why: string) => new Error(redact(`cannot read ${what} from ${path}: ${why}`));
    let bytes;
    try {
        bytes = readUpTo(path, FILE_MAX_BYTES + 1);
    } catch (error) {
        throw failure((error as Error).message);
    }
    if (bytes.length > FILE_MAX_BYTES) throw failure("it exceeds 1 MiB");
    let text;
    try {
        text = new TextDecoder("utf-8", { fatal: true }).decode(bytes).replace(/\r\n?/g, "\n");
    } catch {
        throw failure("save it as UTF-8");
    }
    if (!text.trim()) throw failure("it is empty");
    return text;
}

function readUpTo(path: string, limit: number): Uint8Array {
    const [file, bytes] = [openSync(path, "r"), new Uint8Array(limit)];
    try {
        let length = 0;
        for (let count; (count = readSync(file, bytes.subarray(length))) > 0;) length += count;
        return bytes.subarray(0, length);
    } finally {
        closeSync(file);
    }
}

/** Drops blank lines, the spaces around a line, and the invisible characters that editors leave. */
function tidy(text: string): string {
    return text
        .replace(/[\u200b\u200e\u200f\u2060]/g, "")
        .trim()
        .replace(/\s*[\r\n]\s*/g, "\n");
}
