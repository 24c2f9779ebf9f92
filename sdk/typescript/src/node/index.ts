// The entry point on Node. It adds the environment, the saved login and private CAs.

import { type Platform, platform } from "../platform.js";
import { Semaphore } from "../semaphore.js";
import { createFetch } from "./fetch.js";
import { completeSettings } from "./settings.js";

Object.assign(platform, {
    connect(given) {
        const settings = completeSettings(given, process.env);
        return { ...settings, fetch: createFetch(settings.ca) };
    },
    defer: (task) => void setImmediate(task),
    maxQueries: 128,
    watches: new Semaphore(Infinity),
    longPolls: new Semaphore(Infinity),
} satisfies Platform);

export * from "../index.js";
