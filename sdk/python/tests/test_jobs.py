import asyncio

import pytest

import quorate
from support import patient, problem, until


def test_a_failed_attempt_is_continued_from_its_progress(client, name):
    def handler(job):
        if not job.last_progress:
            job.progress("half")
            raise KeyError("\ud800")
        return f"{job.last_progress} {job.attempt}"

    queue = client.queue(name)
    number = queue.submit("x", backoff=0.001)
    queue.worker(handler, lease=60, until_empty=True).run()
    assert queue.job(number)["result"] == "half 2"


def test_no_result_fails_its_job(client, name):
    exact = [("x" * 65_536, "x" * 65_536), ("é".encode(), "é"), (0, "0"), ({"é": [1]}, '{"é":[1]}')]
    unfit = ["x" * 65_537, "€" * 30_000, b"\xff", "a\udcff", ["\udcff"], object(), float("nan")]
    queue = client.queue(name)
    results = {queue.submit("x", attempts=1): result for result in [*(result for result, _ in exact), *unfit]}
    queue.worker(lambda job: results[job.id], lease=60, until_empty=True).run()
    numbers = list(results)
    assert [queue.job(number)["result"] for number in numbers[: len(exact)]] == [text for _, text in exact]
    for number in numbers[len(exact) :]:
        assert_not_stored(queue, number)


def assert_not_stored(queue: quorate.Queue, number: int) -> None:
    job = queue.job(number)
    assert job["state"] == queue.wait(number)["state"] == "done"
    for read in (lambda: job["result"], lambda: job.get("result"), lambda: queue.wait_json(number)):
        with pytest.raises(quorate.RefusedError) as caught:
            read()
        assert caught.value.refusal == "result_not_stored"


def test_a_result_that_a_proxy_refuses_is_left_out(proxy, name):
    proxy.on_batch = lambda items, forward: problem(413, "too_large") if len(str(items)) > 1000 else forward()
    with patient(quorate.Client, proxy) as client:
        queue = client.queue(name)
        number = queue.submit("x", attempts=1)
        queue.worker(lambda job: "x" * 2000, lease=60, until_empty=True).run()
        assert_not_stored(queue, number)


def test_a_dead_letter_can_be_retried(client, name):
    queue = client.queue(name)
    number = queue.submit("x", attempts=1)
    queue.worker(lambda job: 1 / 0, lease=60, until_empty=True).run()
    assert queue.job(number)["state"] == "dead" and "ZeroDivisionError" in queue.job(number)["error"]
    queue.retry(number)
    queue.worker(lambda job: None, lease=60, until_empty=True).run()
    assert queue.job(number)["state"] == "done"


def test_workers_share_the_keys_and_keep_their_order(client, name, pool):
    queue, done = client.queue(name), []
    workers = [queue.worker(lambda job: done.append((job.key, job.id)), lease=60) for _ in range(3)]
    runs = [pool.submit(worker.run) for worker in workers]
    submitted = [(key, queue.submit("x", key=key)) for key in "abcdef" * 3]
    until(lambda: len(done) == len(submitted))
    assert sorted(done, key=lambda each: each[0]) == sorted(submitted)
    for worker, run in zip(workers, runs, strict=True):
        worker.stop()
        run.result()
    until(lambda: not client.query("jobs", "ring", {"queue": name})["workers"])


def test_closing_the_client_ends_its_workers(client, name, pool):
    queue = client.queue(name)
    number = queue.submit("x")
    run = pool.submit(queue.worker(lambda job: None, lease=60).run)
    until(lambda: queue.job(number)["state"] == "done")
    client.close()
    assert run.exception() is None


def test_closing_the_client_ends_a_worker_whose_command_is_in_flight(proxy, name, pool):
    proxy.gate.clear()
    with patient(quorate.Client, proxy) as client:
        run = pool.submit(client.queue(name).worker(print, lease=3600).run)
        until(lambda: proxy.batches)
    assert run.exception() is None


def test_ctrl_c_returns_the_job_with_its_progress(client, name):
    def handler(job):
        job.progress("begun")
        raise KeyboardInterrupt

    queue = client.queue(name)
    number = queue.submit("x")
    with pytest.raises(KeyboardInterrupt):
        queue.worker(handler, lease=3600).run()
    until(lambda: queue.job(number)["state"] == "ready")
    assert (queue.job(number)["attempts"], queue.job(number)["progress"]) == (0, "begun")


def test_a_worker_that_was_evicted_discards_its_result_and_joins_again(client, name):
    def handler(job):
        tokens.append(job.token)
        if len(tokens) == 1:
            (worker,) = client.query("jobs", "ring", {"queue": name})["workers"]
            client.call("jobs", "leave", {"member": worker["member"]})
        return str(job.token)

    queue, tokens = client.queue(name), []
    number = queue.submit("x")
    queue.worker(handler, lease=60, until_empty=True).run()
    assert queue.job(number)["result"] == str(tokens[1])


def test_a_cancelled_job_cancels_its_coroutine(quorate_cluster, name):
    async def main():
        async def handler(job):
            if job.payload == "endless":
                await queue.cancel(job.id)
                await asyncio.Event().wait()

        async with quorate_cluster.async_client() as client:
            queue = client.queue(name)
            numbers = [await queue.submit(payload, key="k") for payload in ("endless", "short")]
            await queue.worker(handler, lease=60, until_empty=True).run()
            return [(await queue.job(number))["state"] for number in numbers]

    assert asyncio.run(main()) == ["cancelled", "done"]


def test_the_async_client_runs_a_plain_function_once(quorate_cluster, name):
    async def main():
        async with quorate_cluster.async_client() as client:
            queue = client.queue(name)
            number = await queue.submit("x", attempts=1)
            await queue.worker(lambda job: "ok", lease=60, until_empty=True).run()
            return (await queue.job(number))["result"]

    assert asyncio.run(main()) == "ok"


def test_a_coroutine_function_needs_the_async_client(client, name):
    with pytest.raises(TypeError, match="asyncio"):
        client.queue(name).worker(asyncio.sleep)


def test_a_handler_that_has_only_returned_its_work_has_failed(client, name):
    def handler(job):
        yield

    queue = client.queue(name)
    number = queue.submit("x", attempts=1)
    queue.worker(handler, lease=60, until_empty=True).run()
    assert queue.job(number)["state"] == "dead"


def test_a_jobs_token_is_a_fence_while_the_job_runs(client, name):
    def handler(job):
        counters.append(client.fenced(job.fence).counter(name))
        counters[0].add()

    queue, counters = client.queue(name), []
    queue.submit("x", attempts=1)
    queue.worker(handler, lease=60, until_empty=True).run()
    with pytest.raises(quorate.RefusedError) as raised:
        counters[0].add()
    assert (raised.value.refusal, client.counter(name).get()) == ("fenced", 1)


@pytest.mark.parametrize("noticed_by", ["completion", "atomic completion", "heartbeat"])
def test_a_worker_ends_with_the_lock_of_its_client(client, name, monkeypatch, noticed_by):
    def handler(job):
        lock.release()
        if noticed_by == "atomic completion":
            job.on_complete({"counter": {"add": {"name": name, "amount": 1}}})
        until(lambda: job.lost or noticed_by != "heartbeat")

    monkeypatch.setattr("quorate._engine.member._HEARTBEAT_MAX", 0.05 if noticed_by == "heartbeat" else 3600)
    number = client.queue(name).submit("x", attempts=1)
    with client.lock(name, ttl=60) as lock, pytest.raises(quorate.RefusedError) as raised:
        lock.client.queue(name).worker(handler, lease=3600, until_empty=True).run()
    assert (raised.value.refusal, client.counter(name).get()) == ("fenced", 0)
    until(lambda: client.queue(name).job(number)["state"] == "ready")


def test_a_unique_key_makes_one_job_for_its_time(client, name, pool):
    queue = client.queue(name)
    assert len(set(pool.map(lambda n: queue.submit(str(n), unique="report"), range(10)))) == 1
    first = queue.submit("x", unique="brief", unique_for=0.001)
    until(lambda: queue.submit("x", unique="brief") != first)
    with pytest.raises(ValueError, match="unique"):
        queue.submit("x", unique_for=1)


def test_a_paused_queue_starts_no_job(client, name):
    queue = client.queue(name)
    queue.pause()
    number = queue.submit("x")
    member = {"member": client.call("jobs", "join", {"queue": name, "worker": "w", "lease_ms": 60_000})["member"]}
    assert client.call("jobs", "claim", member)["job"] is None
    queue.resume()
    assert client.call("jobs", "claim", member)["job"]["id"] == number
