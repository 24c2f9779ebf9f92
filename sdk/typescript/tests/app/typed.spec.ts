import { expect, test } from "@jest/globals";
import type { Client } from "quorate";
import { DevCluster } from "quorate/testing";

test("the types hold in CommonJS", async () => {
    await using cluster = await DevCluster.start();
    const client: Client = cluster.client();
    expect(await client.counter("hits").add()).toBe(1n);
}, 300_000);
