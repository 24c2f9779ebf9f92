"""Atomic batches, and the commands that a handler attaches to the completion of its job."""

import asyncio

import pytest

import quorate
from support import Forward, patient, problem, until


def add(name, amount=1):
    return {"counter": {"add": {"name": name, "amount": amount}}}


def take_seat(name):
    return {"keys": {"minus": {"counter": f"{name}/seats", "amount": 1, "min": 0}}}


def answer_first_atomic_batch(proxy, answer):
    """Applies the batch, and loses its reply."""

    def on_batch(items, forward):
        reply = forward()
        return answers.pop() if answers and "Quorate-Atomic" in items[0] else reply

    answers, proxy.on_batch = [answer], on_batch


def test_a_refusal_names_its_command_and_undoes_the_others(client, name):
    client.counter(f"{name}/seats").set(1)
    sale = [add(name), take_seat(name)]
    assert [reply["value"] for reply in client.atomic(sale)] == [1, 0]
    with pytest.raises(quorate.RefusedError) as raised:
        client.atomic(sale)
    error = raised.value
    assert (error.refusal, error.index, error.command) == ("out_of_bounds", 1, "minus")
    assert (client.counter(name).get(), client.atomic([])) == (1, [])


def test_a_batch_is_sent_alone_and_counts_once_after_a_lost_reply(proxy, client, name):
    async def main():
        async with patient(quorate.AsyncClient, proxy) as other:
            counter = other.counter(name)
            await asyncio.gather(counter.add(), other.atomic([add(name, 10), add(name, 100)]), counter.add())

    answer_first_atomic_batch(proxy, (502, None))
    asyncio.run(main())
    assert sorted(headers["Quorate-Sequence"] for headers, _ in proxy.batches) == ["1-1", "2", "2", "3-3"]
    assert client.counter(name).get() == 112


def test_nothing_is_applied_if_a_proxy_drops_the_header(proxy, client, name):
    class Drop(Forward):
        def forward(self, body):
            del self.headers["Quorate-Atomic"]
            return super().forward(body)

    proxy.RequestHandlerClass = Drop
    with patient(quorate.Client, proxy) as other, pytest.raises(quorate.RefusedError):
        other.atomic([add(name), add(name)])
    assert client.counter(name).get() == 0


def test_all_fences_must_be_held(client, name):
    with client.lock(name, ttl=60) as first:
        with client.lock(f"{name}/second", ttl=60) as second:
            both = client.fenced(first.token, second.token)
            both.atomic([add(name)])
            assert both.counter(name).add() == 2
        for call in (lambda: both.atomic([add(name)]), both.counter(name).add):
            with pytest.raises(quorate.RefusedError) as raised:
                call()
            assert (raised.value.refusal, raised.value.index) == ("fenced", None)


def test_bad_batches_fail_before_anything_is_sent(client, name):
    for commands in (add(name), [{}], [{"counter": "add"}], [{**add(name), **take_seat(name)}]):
        with pytest.raises(TypeError):
            client.atomic(commands)
    with pytest.raises(ValueError, match="1024"):
        client.atomic([add(name)] * 1025)
    with pytest.raises(ValueError, match="16"):
        client.fenced(*range(1, 18))


def test_attached_commands_count_once_however_often_the_job_runs_and_completes(proxy, client, name):
    def handler(job):
        jobs.append(job)
        job.on_complete(add(name))
        if job.attempt == 1:
            raise OSError

    # Without its session, the worker has to repeat the completion as a new command.
    answer_first_atomic_batch(proxy, problem(410, "session_expired"))
    jobs, queue = [], client.queue(name)
    number = queue.submit("x", backoff=0)
    with patient(quorate.Client, proxy) as other:
        other.queue(name).worker(handler, lease=60, until_empty=True).run()
    assert (queue.job(number)["state"], client.counter(name).get()) == ("done", 1)
    sent = [command for _, items in proxy.batches for command in next(iter(items[0].values()))]
    assert [command for command in sent if command in ("fail", "complete")] == ["fail", "complete", "complete"]
    with pytest.raises(RuntimeError):
        jobs[1].on_complete(add(name))


def test_attached_commands_that_cannot_be_applied_fail_the_attempt(client, name):
    queue = client.queue(name)
    done = queue.submit("nothing")
    causes = {
        "out_of_bounds": [take_seat(name)],
        "bad_request": [add(name, "one")],
        "unknown_service": [{"nothing": {"add": {}}}],
        "already_done": [{"jobs": {"cancel": {"id": done}}}],
        "stale_token": [{"jobs": {"complete": {"id": done, "token": 0}}}],
        "TypeError": [add(name, object())],
        "1024": [add(name)] * 1023,
    }
    numbers = {cause: queue.submit(cause, attempts=1) for cause in causes}
    queue.worker(lambda job: job.on_complete(add(name), *causes.get(job.payload, [])), lease=60, until_empty=True).run()
    for cause, number in numbers.items():
        job = queue.job(number)
        assert job["state"] == "dead" and cause in job["error"]
    assert client.counter(name).get() == 1


def test_a_forbidden_attached_command_fails_the_attempt_and_not_the_worker(proxy, client, name):
    proxy.on_batch = lambda items, forward: problem(403, "forbidden", index=1) if len(items) > 1 else forward()
    number = client.queue(name).submit("x", attempts=1)
    with patient(quorate.Client, proxy) as other:
        other.queue(name).worker(lambda job: job.on_complete(add(name)), lease=60, until_empty=True).run()
    assert "forbidden" in client.queue(name).job(number)["error"]


def test_heartbeats_continue_while_a_completion_waits(proxy, client, name, pool, monkeypatch):
    def handler(job):
        job.on_complete(add(name))
        proxy.gate.clear()

    monkeypatch.setattr("quorate._engine.member._HEARTBEAT_MAX", 0.05)
    client.queue(name).submit("x")
    with patient(quorate.Client, proxy) as other:
        run = pool.submit(other.queue(name).worker(handler, lease=3600, until_empty=True).run)
        until(lambda: any("Quorate-Atomic" in headers for headers, _ in proxy.batches))
        proxy.requests.clear()
        until(lambda: proxy.requests.count(("POST", "/v1/quorate-queues/renew")) > 1)
        proxy.gate.set()
        run.result()
    assert client.counter(name).get() == 1
