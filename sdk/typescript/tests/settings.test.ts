import { cpSync, mkdtempSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { rootCertificates } from "node:tls";
import { inspect } from "node:util";
import { beforeAll, expect, onTestFinished, test } from "vitest";
import { Client } from "../src/node/index.js";
import { completeSettings } from "../src/node/settings.js";
import { BINARY, run } from "./cluster.mjs";
import { connect, shared } from "./support.js";

const [caFile, tokenFile] = [join(shared.keys, "ca.pem"), join(shared.keys, "admin.token")];
const [ca, token] = [readFileSync(caFile, "utf8").trim(), readFileSync(tokenFile, "utf8").trim()];
const HOME = mkdtempSync(join(shared.project, "home-"));

beforeAll(async () => {
    await run(BINARY, ["login", shared.secured, "--ca", caFile, "--token-file", tokenFile], {
        HOME,
        QUORATE_TIMEOUT: "60s",
    });
}, 120_000);

test("a program finds a secured cluster by the saved login, or by the environment", async () => {
    const program = `import { Client } from "quorate";
        console.log(await new Client(undefined, { timeoutMs: 60_000 }).counter("secured").add(1));`;
    const add = async (env: object) =>
        (await run(process.execPath, ["--input-type=module", "-e", program], env, shared.project)).stdout;
    expect(await add({ HOME })).toBe("1n\n");
    expect(
        await add({ QUORATE_SERVERS: shared.secured, QUORATE_CA: caFile, QUORATE_TOKEN_FILE: tokenFile }),
    ).toBe("2n\n");
});

test("TLS needs the cluster's CA, and a call needs the token", async () => {
    const get = (options: object) => connect(options, shared.secured).counter("absent").get();
    expect(await get({ ca, token })).toBe(0n);
    await expect(get({ token })).rejects.toMatchObject({ name: "NotAppliedError", code: "untrusted" });
    await expect(get({ ca: caFile })).rejects.toMatchObject({
        name: "RefusedError",
        code: "unauthenticated",
    });
    await expect(connect({ ca }, shared.plain).counter("absent").add()).rejects.toMatchObject({
        code: "untrusted",
    });
});

test("a call reads a refused token again, also if another one has replaced it", async () => {
    const file = join(HOME, "app.token");
    const tokens = async (...args: string[]) =>
        (await run(BINARY, ["token", ...args], { HOME, QUORATE_TIMEOUT: "60s" })).stdout;
    writeFileSync(file, await tokens("create", "first", "--allow", "counter=write"));
    const counter = connect({ ca, tokenFile: file }, shared.secured).counter("rotated");
    await counter.add();
    writeFileSync(file, await tokens("rotate", "first"));
    expect(await counter.add()).toBe(2n);
    await tokens("revoke", "first");
    await expect(counter.add()).rejects.toMatchObject({ code: "unauthenticated" });
    writeFileSync(file, await tokens("create", "second", "--allow", "counter=write"));
    expect(await counter.add()).toBe(3n);
});

test("a refused certificate makes the client read its CA again, until the file is whole", async () => {
    const file = join(HOME, "rotated.pem");
    writeFileSync(file, rootCertificates[0]!);
    const counter = connect({ ca: file, token }, shared.secured).counter("absent");
    for (const content of [rootCertificates[1]!, "", ca.slice(0, 100)]) {
        writeFileSync(file, content);
        await expect(counter.get()).rejects.toMatchObject({ code: "untrusted" });
    }
    writeFileSync(file, ca);
    expect(await Promise.all([counter.get(), counter.get()])).toEqual([0n, 0n]);
});

test("a new login gives its CA and its token, unless it is for another cluster", () => {
    const XDG_CONFIG_HOME = mkdtempSync(join(shared.project, "config-"));
    cpSync(join(HOME, ".config"), XDG_CONFIG_HOME, { recursive: true });
    const { rereadCa, rereadToken } = completeSettings({ servers: [] }, { XDG_CONFIG_HOME });
    const afterLogin = (ca: string) => {
        const login = `servers = ["${shared.secured}"]\ntoken = "new"\nca = """${ca}"""`;
        writeFileSync(join(XDG_CONFIG_HOME, "quorate/profile.toml"), login);
        return [rereadCa?.(), rereadToken?.()];
    };
    expect(afterLogin(`${ca}\n${ca}`)).toEqual([`${ca}\n${ca}`, "new"]);
    expect(afterLogin(rootCertificates[0]!)).toEqual([undefined, undefined]);
});

test("QUORATE_DISCOVER applies unless the option is set", () => {
    const discovers = (QUORATE_DISCOVER: string, discover?: boolean) =>
        completeSettings({ servers: [], discover }, { HOME, QUORATE_DISCOVER }).discover;
    expect([discovers(""), discovers("false"), discovers("false", true)]).toEqual([undefined, false, true]);
    expect(() => discovers("never")).toThrow("expected true or false");
});

test.each(["token", "tokenFile", "ca"])("the error for a Buffer as %s names the option", (name) => {
    expect(() => new Client(shared.secured, { [name]: Buffer.from(ca) })).toThrow(`${name} must be a string`);
});

test("a Bun that ignores agents gets no token and no CA", () => {
    onTestFinished(() => void delete process.versions.bun);
    process.versions.bun = "1.3.14";
    for (const options of [{ token }, { ca }]) expect(() => connect(options)).toThrow("Bun 1.4");
    for (const options of [{}, { token, fetch }]) expect(() => connect(options)).not.toThrow();
    process.versions.bun = "1.10.0";
    expect(() => connect({ token, ca })).not.toThrow();
});

test("the login applies only where its token is safe", () => {
    const tokenFor = (servers: string[], more = {}) => completeSettings({ servers, ...more }, { HOME }).token;
    expect(tokenFor([shared.secured.replace("https://", "")])).toBe(token);
    expect(tokenFor(["https://other.invalid:1"])).toBe(token);
    expect(tokenFor([], { token: "mine" })).toBe("mine");
    expect(tokenFor(["other.invalid:1"])).toBeUndefined();
    expect(tokenFor([shared.secured, shared.plain])).toBeUndefined();
    expect(tokenFor([shared.secured], { ca })).toBeUndefined();
});

test("the login for a proxy applies only to its own addresses, and a damaged one is not quoted", () => {
    const XDG_CONFIG_HOME = mkdtempSync(join(shared.project, "config-"));
    cpSync(join(HOME, ".config"), XDG_CONFIG_HOME, { recursive: true });
    const save = (text: string) => writeFileSync(join(XDG_CONFIG_HOME, "quorate/profile.toml"), text);
    const tokenFor = (server: string) =>
        completeSettings({ servers: [server] }, { HOME, XDG_CONFIG_HOME }).token;
    save(`servers = ["https://proxy.invalid"]\ntoken = "secret"\nca = """${rootCertificates[0]}"""`);
    expect([tokenFor("https://proxy.invalid:443"), tokenFor("https://other.invalid")]).toEqual([
        "secret",
        undefined,
    ]);
    const { rereadToken } = completeSettings({ servers: [] }, { XDG_CONFIG_HOME });
    for (const [host, expected] of [
        ["proxy", "new"],
        ["other", undefined],
    ]) {
        save(`servers = ["https://${host}.invalid"]\ntoken = "new"\nca = """${rootCertificates[0]}"""`);
        expect(rereadToken?.()).toBe(expected);
    }
    save("token = secret");
    expect(() => tokenFor("https://proxy.invalid")).toThrow(/^(?!.*secret).*quorate login/s);
});

test("a token file may have a mark, but not be in UTF-16, empty or huge", () => {
    const read = (content: string | Buffer) => {
        writeFileSync(join(HOME, "token"), content);
        return completeSettings({ servers: [] }, { HOME, QUORATE_TOKEN_FILE: " ~/token " }).token;
    };
    expect(["\ufeffabc\r\n", "abc\u200b\r"].map(read)).toEqual(["abc", "abc"]);
    expect(() => read(Buffer.from("\ufeffabc", "utf16le"))).toThrow("save it as UTF-8");
    expect(() => read("\n")).toThrow("it is empty");
    expect(() => read("x".repeat(2 ** 20 + 1))).toThrow("exceeds 1 MiB");
});

test.each<[unknown, object, string]>([
    ["8001", {}, "not a server's address"],
    ["http://host.invalid:1/v1", {}, "not a server's address"],
    ["http://ada:secret@host.invalid:1", {}, "must not contain a user"],
    [[], {}, "expected new Client"],
    [{ token: "secret" }, {}, "expected new Client"],
    ["http://host.invalid:1", { token: "secret" }, "others could read the token"],
    ["127.0.0.1:1", { token: "secret\nsecret" }, "the token is malformed"],
    ["127.0.0.1:1", { ca: "-----BEGIN secret" }, "not a certificate"],
    [`q1.${"secret".repeat(7)}`, {}, "q1.[redacted]"],
    ["127.0.0.1:1", { ca: `q1.${"secret".repeat(7)}` }, "q1.[redacted]"],
    ["127.0.0.1:1", { token: "secret", tokenFile }, "not both"],
    ["127.0.0.1:1", { tokenFile: `q1.${"secret".repeat(7)}` }, "q1.[redacted]"],
    ["127.0.0.1:1", { timeoutMs: NaN }, "timeoutMs is NaN"],
    ["127.0.0.1:1", { cluster: "mine" }, "32 hexadecimal digits"],
])("bad settings fail at once, and show no secret: %j %j", (servers, options, message) => {
    const create = () => new Client(servers as string, options);
    expect(create).toThrow(message);
    expect(create).not.toThrow("secret");
});

test("a printed client shows no token", () => {
    expect(
        inspect(new Client(shared.plain, { token: "secret" }), { depth: 9, showHidden: true }),
    ).not.toContain("secret");
});
