// What `fetch` does by itself with some responses.

import { once } from "node:events";
import { createServer, type RequestListener } from "node:http";
import type { AddressInfo } from "node:net";
import { expect, onTestFinished, test } from "vitest";
import { connect } from "./support.js";

async function serve(listener: RequestListener): Promise<string> {
    const server = createServer((request, response) =>
        request.resume().on("end", () => listener(request, response)),
    );
    onTestFinished(() => void server.close().closeAllConnections());
    await once(server.listen(0, "127.0.0.1"), "listening");
    return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

test("a POST follows the hint in a 421", async () => {
    const primary = await serve((_, response) => response.end('"done"'));
    const problem = { code: "not_primary", detail: "", outcome: "not_applied", primary };
    const follower = await serve((_, response) => response.writeHead(421).end(JSON.stringify(problem)));
    expect(await connect({}, follower).request("POST", "/", { body: {} })).toBe("done");
});

test("a redirect is not followed", async () => {
    const paths: unknown[] = [];
    const server = await serve((request, response) => {
        paths.push(request.url);
        response.writeHead(307, { location: "/elsewhere" }).end();
    });
    await expect(connect({ token: "secret" }, server).request("GET", "/")).rejects.toMatchObject({
        code: "not_a_server",
    });
    expect(paths).toEqual(["/"]);
});
