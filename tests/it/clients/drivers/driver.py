"""Python's `Client`, as a driver for the fault cases. `quorate_harness::driver` has the protocol."""

import contextlib
import json
import os
import signal
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import quorate

KINDS = {
    quorate.RefusedError: "refused",
    quorate.NotAppliedError: "not_applied",
    quorate.OutcomeUnknownError: "unknown",
}
WAITS = ("watch", "lock", "leader", "poll", "job", "worker")
# The TTL of what must not end by itself.
LONG = 600


def connect(client_type):
    """Returns a client with the settings of the command line, and the name of its counter and lock."""
    settings = json.loads(sys.argv[1])
    client = client_type(
        settings["servers"] or None,
        ca=settings.get("ca"),
        token=settings.get("token"),
        token_file=settings.get("token_file"),
        discover=settings["discover"],
        session_ttl=settings["session_ttl_ms"] / 1000,
        **({"timeout": settings["timeout_ms"] / 1000} if settings["timeout_ms"] else {}),
    )
    return client, settings["name"]


def entry_json(entry):
    return entry and {"value": entry.value, "mod_revision": entry.mod_revision, "expires": entry.ttl is not None}


def describe(error):
    return {"kind": KINDS[type(error)], "code": error.refusal or error.code, "message": str(error)}


def result_of(job, name):
    if job.payload == "fail":
        raise RuntimeError("out of paper")
    if job.payload == "final":
        raise quorate.FinalError("out of paper")
    if job.payload == "crash":
        sys.exit(2)
    if job.payload == "long":
        return "x" * 65_537
    if job.payload == "binary":
        return b"a\xff"
    if job.payload.startswith("resume "):
        if job.attempt > 1:
            return job.last_progress
        job.progress(job.payload)
        raise RuntimeError("interrupted")
    if job.payload == "count":
        job.completion.counter(name).add(1)
    if job.payload == "later" and not job.last_progress:
        job.progress("postponed")
        job.postpone(0.01)
    if job.payload == "slot":
        if not job.postponements:
            job.postpone(0.01)
        return [round(job.slot.timestamp() * 1000), job.postponements]
    if job.payload.startswith("/"):
        with open(f"{job.payload}.begun", "a") as begun:
            begun.write(".")
        while not os.path.exists(job.payload):
            time.sleep(0.02)
    return job.payload


def spawn(function, *arguments):
    threading.Thread(target=function, args=arguments, daemon=True).start()


def cancel(after_ms, function, *arguments):
    """Interrupts a call as Ctrl-C does. The signal repeats, because a finalizer can swallow it."""
    signal.signal(signal.SIGALRM, signal.default_int_handler)
    with contextlib.suppress(KeyboardInterrupt):
        try:
            signal.setitimer(signal.ITIMER_REAL, after_ms / 1000, 10)
            function(*arguments)
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)
    # The signal may have come just before that call.
    signal.setitimer(signal.ITIMER_REAL, 0)


class Driver:
    def __init__(self):
        self.client, self.name = connect(quorate.Client)
        self.calls, self.may_finish, self.ended, self.closed = [], threading.Event(), [], []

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

    def nested_add(self) -> int:
        with self.held.client.lock(f"{self.name}-inner", ttl=LONG) as inner:
            return inner.client.counter(self.name).add(1)

    def block(self, held: str, lose: bool) -> None:
        if held == "lease":
            with self.client.lease(LONG) as lease:
                if lose:
                    self.client.leases.revoke(lease.id)
            return
        with self.client.lock(self.name) if held == "lock" else self.client.election(self.name).campaign("me"):
            if lose:
                self.client.call("locks", "force_release", {"name": self.name})

    def add_with_fence(self, token):
        return self.client.fenced(str(token)).counter(self.name).add(1)

    def lease(self, ttl_ms):
        self.leased = self.client.lease(ttl=ttl_ms / 1000)
        self.leased.grant()
        self.client.counter(f"{self.name}-leased").set(1, lease=self.leased)
        return self.leased.id

    def revoke(self):
        self.leased.revoke()

    def list(self):
        return [*self.client.counters("many/")]

    def get_many(self, count):
        return self.client.get_counters([f"many/{n}" for n in range(count)])

    def keys(self):
        return {"kinds": self.kinds(), "revisions": self.revisions()}

    def revisions(self):
        kv, key = self.client.kv, f"{self.name}-revised"
        results = {"absent": entry_json(kv.entry(key))}
        first = kv.put(key, "a", if_revision=0, ttl=LONG)
        read = kv.entry(key)
        second = kv.put(key, read.value + "b", if_revision=read.mod_revision, keep_ttl=True)
        results.update(first=first, read=entry_json(read), second=second)
        results["stale_set"] = kv.set(key, "x", if_revision=first)
        try:
            kv.put(key, "x", if_revision=first)
        except quorate.RefusedError as error:
            results["conflict"] = error.current
        results["kept"] = entry_json(kv.entry(key))
        results["listed"] = [row.mod_revision for row in kv.rows(key)]
        conditions = [{"if_revision": first}, {"if_value": "a"}, {"if_revision": second}]
        results["deletes"] = [kv.delete(key, **condition) for condition in conditions]
        results["deleted"] = entry_json(kv.entry(key))
        return results

    def kinds(self):
        kv, a, b = self.client.kv, f"{self.name}/a", f"{self.name}/b"
        results = [kv.get(a), kv.set(a, 100, if_absent=True), kv.set(a, "x", if_absent=True)]
        results += [kv.set(a, "x", if_value="99"), kv.set(a, "off", if_value="100", ttl=LONG), kv.get(a)]
        with self.client.pipeline() as both:
            pending = [both.kv.set(b, b"7"), both.kv.get(b), both.kv.delete(f"{self.name}/c")]
        results += [each.value for each in pending]
        results += [[row for row in kv.list(f"{self.name}/")], kv.delete(a), kv.delete(a)]
        return results

    def fenced_set(self):
        return self.held.client.kv.set(self.name, "x")

    def follow(self):
        self.changes = self.client.kv.follow("config/")

    def next_changes(self):
        return next(self.changes)

    def follow_within(self, max_silence_ms):
        self.changes = self.client.kv.follow("config/", max_silence=max_silence_ms / 1000)

    def follow_age(self):
        return self.changes.age * 1000

    def mirror(self, max_silence_ms):
        self.keys_mirror = self.client.kv.mirror("config/", max_silence=max_silence_ms / 1000)

    def mirrored(self):
        return dict(self.keys_mirror.items())

    def wait_for_key(self, after, timeout_ms):
        entry = self.client.kv.wait("config/flag", after=after, timeout=timeout_ms / 1000)
        return "deleted" if isinstance(entry, quorate.Deleted) else entry_json(entry)

    def sum(self):
        values = [int(value) for _, value in self.client.kv.list("config/")]
        return sum(values)

    def delete_prefix(self):
        return self.client.kv.delete_prefix(f"{self.name}/")

    def submit_special(self):
        queue = self.client.queue(self.name)
        queue.limit(1000, per_key=True)
        queue.schedule(self.name, "slot", cron="0 3 1 1 *")
        return [queue.submit("fail", at_most_once=True), queue.run_schedule(self.name)]

    def dead(self):
        return [row["id"] for row in self.client.queue(self.name).dead()]

    def poll_held(self, token, wait_ms):
        answer = self.client.long_poll("locks", "held", {"token": token}, wait=wait_ms / 1000)
        return answer["held"]

    def is_writable(self):
        health = self.client.health()
        return health["writable"]

    def take(self):
        self.client.limit(self.name, rate=100, per=60).take(wait=60)

    def handle(self, job):
        self.calls.append(job.id)
        if job.payload == "hold":
            self.may_finish.wait()
        return result_of(job, self.name)

    def work(self, lease_ms):
        spawn(self.client.queue(self.name).worker(self.handle, lease=lease_ms / 1000).run)

    def pool(self, concurrency, job_timeout_ms):
        options = {"lease": LONG, "concurrency": concurrency, "job_timeout": job_timeout_ms / 1000}
        spawn(self.client.queue(self.name).worker(self.handle, **options).run)

    def work_briefly(self, stop_after_ms: int) -> None:
        def handle(_: quorate.Job) -> None:
            threading.Timer(stop_after_ms / 1000, worker.stop).start()

        worker = self.client.queue(self.name).worker(handle, lease=LONG, concurrency=4)
        worker.run()

    def checkout(self, amount):
        with self.client.pipeline(idempotency_key=self.name) as order:
            sold = order.counter(self.name).add(amount, max=10)
            job = order.queue(self.name).enqueue({"amount": amount}, unique="order")
        return [sold.value, job.value.id, job.value.created]

    def schedule(self):
        self.client.queue(self.name).schedule(self.name, "count", every=1)
        return [row["name"] for row in self.client.queue(self.name).schedules()]

    def finish(self):
        self.may_finish.set()
        return len(self.calls)

    def wait_for_job(self, job):
        ended = self.client.queue(self.name).wait(job)
        return [ended["state"], ended["attempts"], ended.get("result")]

    def begin_waits(self, job):
        def run(kind):
            client, name = connect(quorate.Client)
            wait(kind, client, f"{name}-awaited", job)
            self.ended.append(kind)

        for kind in WAITS:
            spawn(run, kind)

    def ended_waits(self):
        return self.ended

    def use_and_close(self):
        client, name = connect(quorate.Client)
        client.counter(name).add(1)
        events, lock = client.counter(name).watch(after=0), client.lock(name, ttl=LONG)
        next(events)
        lock.acquire()
        client.close()
        self.closed.append((client, events, lock))

    def cancel_reads(self, count):
        for n in range(count):
            cancel((1 + n % 20) / 10, self.client.counter(self.name).get)

    def cancel_waits(self, after_ms):
        for kind in ("lock", "leader", "watch"):
            cancel(after_ms, wait, kind, self.client, self.name)


def wait(kind, client, name, job=None):
    if kind == "watch":
        with client.counter(name).watch(after=0) as events:
            next(events)
    elif kind == "lock":
        client.lock(name, ttl=LONG).acquire()
    elif kind == "leader":
        client.election(f"{name}-leader").next_leader()
    elif kind == "poll":
        answer = {}
        while not answer.get("leader"):
            answer = client.long_poll("locks", "leader", {"name": f"{name}-leader"}, wait=60)
    elif kind == "job":
        client.queue("unserved").wait(job)
    else:

        def handle(_):
            worker.stop()

        worker = client.queue(name).worker(handle, lease=LONG)
        worker.run()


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
