import asyncio

import pytest

from support import until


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


@pytest.mark.parametrize(("result", "error"), [(5, "must return a str"), ("x" * 70_000, "64 KiB")], ids=["int", "long"])
def test_a_result_that_cannot_be_stored_fails_the_attempt(client, name, result, error):
    queue = client.queue(name)
    number = queue.submit("x", attempts=1)
    queue.worker(lambda job: result, lease=60, until_empty=True).run()
    assert queue.job(number)["state"] == "dead" and error in queue.job(number)["error"]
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
