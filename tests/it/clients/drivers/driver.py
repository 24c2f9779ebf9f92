"""Python's `Client`, as a driver for the fault cases. `quorate_harness::driver` has the protocol."""

import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import quorate

KINDS = {
    quorate.RefusedError: "refused",
    quorate.NotAppliedError: "not_applied",
    quorate.OutcomeUnknownError: "unknown",
}


def connect(client_type):
    """Returns a client with the settings of the command line, and the name of its counter and lock."""
    settings = json.loads(sys.argv[1])
    client = client_type(
        settings["servers"],
        ca=settings.get("ca"),
        token=settings.get("token"),
        timeout=settings["timeout_ms"] / 1000,
        session_ttl=settings["session_ttl_ms"] / 1000,
    )
    return client, settings["name"]


def describe(error):
    return {"kind": KINDS[type(error)], "code": error.refusal or error.code, "message": str(error)}


class Driver:
    def __init__(self):
        self.client, self.name = connect(quorate.Client)

    def add(self, timeout_ms):
        return self.client.with_timeout(timeout_ms / 1000).counter(self.name).add(1)

    def get(self, timeout_ms):
        return self.client.with_timeout(timeout_ms / 1000).counter(self.name).get()

    def adds(self, count, in_flight):
        counter, turns, start = self.client.counter(self.name), iter(range(count)), time.monotonic()
        with ThreadPoolExecutor(in_flight) as pool:
            callers = [pool.submit(lambda: [counter.add(1) for _ in turns]) for _ in range(in_flight)]
        values = [value for caller in callers for value in caller.result()]
        return {"seconds": time.monotonic() - start, "values": values}

    def atomic(self, amount):
        adds = [{"counter": {"add": {"name": self.name, "amount": each}}} for each in (1, amount)]
        return [reply["value"] for reply in self.client.atomic(adds)]

    def watch(self, after):
        self.events = self.client.counter(self.name).watch(after=after)

    def next(self):
        return next(self.events).data["value"]

    def lock(self, ttl_ms):
        self.held = self.client.lock(self.name, ttl=ttl_ms / 1000)
        self.held.acquire()
        return self.held.token

    def fenced_add(self):
        return self.held.client.counter(self.name).add(1)

    def is_lost(self):
        return self.held.lost

    def until_lost(self):
        self.held.wait_lost()

    def release(self):
        self.held.release()


def main():
    driver = Driver()
    for line in sys.stdin:
        request = json.loads(line)
        try:
            reply = {"ok": getattr(driver, request.pop("op"))(**request)}
        except quorate.Error as error:
            reply = {"error": describe(error)}
        print(json.dumps(reply), flush=True)


if __name__ == "__main__":
    main()
