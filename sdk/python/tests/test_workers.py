"""What a handler or a signal can do to its worker or its lock. tests/it/clients has the rules of all clients."""

import asyncio
import contextvars
import pickle
import signal
import socket
import sys
import threading
import time

import pytest

import quorate
from quorate._engine import hold, link, member
from quorate._runtime.blocking import drive
from quorate._runtime.threads import ThreadRuntime
from support import claims, python, until


@pytest.mark.parametrize("is_async", [False, True])
def test_an_exit_ends_the_program_only_after_its_attempt_has_counted(quorate_cluster, client, name, is_async):
    async def run_async():
        async with quorate_cluster.async_client() as other:
            await other.queue(name).worker(lambda job: sys.exit(2), lease=60).run()

    queue = client.queue(name)
    number = queue.submit("x", attempts=1)
    with pytest.raises(SystemExit):
        asyncio.run(run_async()) if is_async else queue.worker(lambda job: sys.exit(2), lease=60).run()
    job = queue.job(number)
    assert (job["state"], job["error"]) == ("dead", "SystemExit: 2")


@pytest.mark.parametrize(("loop", "concurrency"), [("asyncio", 1), ("asyncio", 2), ("uvloop", 2)])
@pytest.mark.parametrize(
    ("action", "state"),
    [
        ("await asyncio.wait_for(asyncio.create_task(call(sys.exit, 3)), 60)", "dead"),
        ("asyncio.create_task(call(sys.exit, 3))", "dead"),
        ("await asyncio.gather(call(signal.raise_signal, signal.SIGTERM))", "ready"),
        ("shutdown.set()", "ready"),
    ],
)
def test_an_exit_in_a_subtask_costs_only_its_job_an_attempt(
    quorate_cluster, client, name, loop, concurrency, action, state
):
    queue = client.queue(name)
    numbers = [queue.submit(payload, attempts=1) for payload in ("bad", "good")]
    code = f"""
import asyncio, {loop}
signal.signal(signal.SIGTERM, lambda *_: sys.exit(3))
shutdown = asyncio.Event()
# A busy machine may need longer for the report than a worker waits.
quorate._engine.member.Member.leave.__defaults__ = (120,)

async def call(function, argument):
    function(argument)

async def handle(job):
    if job.payload == "bad":
        {action}
    await asyncio.sleep(600)

async def main():
    worker = quorate.AsyncClient().queue({name!r}).worker(handle, lease=600, concurrency={concurrency})
    run = asyncio.create_task(worker.run())
    await shutdown.wait()
    sys.exit(3)

{loop}.run(main())
"""
    with python(code, quorate_cluster) as child:
        assert child.wait(120) == 3
    until(lambda: all(queue.job(number)["state"] != "running" for number in numbers))
    assert [queue.job(number)["state"] for number in numbers] == [state, "ready"]


def test_an_exit_in_a_callback_costs_its_job_an_attempt(quorate_cluster, client, name):
    action = "asyncio.get_running_loop().call_soon(sys.exit, 3)"
    test_an_exit_in_a_subtask_costs_only_its_job_an_attempt(quorate_cluster, client, name, "asyncio", 2, action, "dead")


def test_the_task_factory_of_the_program_stays_in_effect(quorate_cluster, client, name):
    class OwnTask(asyncio.Task):
        pass

    async def handle(job):
        await (task := asyncio.create_task(asyncio.sleep(0)))
        return type(task).__name__

    async def work():
        asyncio.get_running_loop().set_task_factory(lambda loop, work, **options: OwnTask(work, loop=loop, **options))
        async with quorate_cluster.async_client() as own:
            await own.queue(name).worker(handle, lease=60, until_empty=True).run()

    number = client.queue(name).submit("x", attempts=1)
    asyncio.run(work())
    assert client.queue(name).job(number)["result"] == "OwnTask"


@pytest.mark.parametrize("handler", ["lambda *_: sys.exit(0)", "signal.default_int_handler", "tidy_exit"])
def test_a_signal_that_raises_returns_the_job_without_an_attempt(quorate_cluster, client, name, handler):
    number = client.queue(name).submit("x", attempts=1)
    code = f"""
import time
sys.stderr = sys.stdout
def tidy_exit(number, frame):
    del number, frame
    sys.exit(0)
signal.signal(signal.SIGTERM, {handler})
client.queue({name!r}).worker(lambda job: print("begun") or time.sleep(600), lease=600).run()
"""
    with python(code, quorate_cluster) as child:
        assert child.stdout.readline() == "begun\n"
        child.send_signal(signal.SIGTERM)
        child.communicate(timeout=120)
    job = client.queue(name).job(number)
    assert (job["state"], job["attempts"]) == ("ready", 0)


def run_blocking_handlers(cluster, name, jobs, block, before=lambda: None):
    """The handlers wait for each other, and then block the event loop. Returns their number."""
    calls = []

    async def work():
        together = asyncio.Event()

        async def handle(job):
            calls.append(job.id)
            if len(calls) == jobs:
                before()
                together.set()
            await together.wait()
            block()
            # A handler whose job is lost would be cancelled here.
            await client.queue(name).job(job.id)

        async with cluster.async_client() as client:
            await client.queue(name).worker(handle, lease=6, concurrency=jobs, until_empty=True).run()

    asyncio.run(work())
    return len(calls)


def test_handlers_that_together_block_beyond_the_lease_keep_their_jobs_through_a_resize(quorate_cluster, client, name):
    numbers = [client.queue(name).submit("x") for _ in range(5)]
    other = client.queue(name).worker(lambda job: "stolen", lease=60, until_empty=True)
    joining = threading.Thread(target=other.run)
    assert run_blocking_handlers(quorate_cluster, name, 5, lambda: time.sleep(2), joining.start) == 5
    joining.join()
    jobs = [client.queue(name).job(number) for number in numbers]
    assert [(job["state"], job["attempts"], job["result"]) for job in jobs] == [("done", 1, "")] * 5


def test_a_worker_that_blocks_for_ever_loses_its_jobs(quorate_cluster, client, name):
    queue = client.queue(name)
    first, _ = (queue.submit("x", attempts=1) for _ in range(2))
    run_blocking_handlers(quorate_cluster, name, 2, lambda: until(lambda: queue.job(first)["state"] != "running"))
    assert queue.job(first)["state"] == "dead"


def test_a_blocking_handler_sees_its_cancellation_and_its_other_keys_move_on(quorate_cluster, client, name, pool):
    queue, seen = client.queue(name), []
    blocked = queue.submit("block", key="a")
    other = queue.worker(lambda job: "", lease=60)

    def block(job):
        run = pool.submit(other.run)
        for number in [queue.submit("x", key=f"other {n}") for n in range(20)]:
            queue.wait(number, 60)
        seen.append(job.lost)
        queue.cancel(blocked)
        seen.append(until(lambda: job.lost))
        other.stop()
        run.result()

    async def work():
        async with quorate_cluster.async_client() as own:
            await own.queue(name).worker(block, lease=6, concurrency=100, until_empty=True).run()

    asyncio.run(work())
    assert seen == [False, True]


def test_a_closed_client_does_not_keep_its_jobs(quorate_cluster, client, name):
    number = client.queue(name).submit("x")

    async def work():
        begun = asyncio.Event()

        async def handle(job):
            begun.set()
            await asyncio.Event().wait()

        async with quorate_cluster.async_client() as own:
            run = asyncio.create_task(own.queue(name).worker(handle, lease=4, concurrency=100).run())
            await begun.wait()
        await run

    asyncio.run(work())
    until(lambda: client.queue(name).job(number)["state"] != "running")


def test_a_stop_lets_all_running_jobs_finish(client, name, pool):
    queue, begun, may_end = client.queue(name), [], threading.Event()
    numbers = [queue.submit("x") for _ in range(4)]
    worker = queue.worker(lambda job: begun.append(job) or may_end.wait(), lease=60, concurrency=3)
    run = pool.submit(worker.run)
    until(lambda: len(begun) == 3)
    worker.stop()
    may_end.set()
    run.result()
    assert [queue.job(number)["state"] for number in numbers] == ["done", "done", "done", "ready"]


def test_a_cancelled_handler_that_hangs_passes_its_other_keys_on(client, name, pool):
    queue, may_end = client.queue(name), threading.Event()
    workers = [queue.worker(lambda job: job.payload == "hang" and may_end.wait(), lease=12) for _ in range(2)]
    runs = [pool.submit(worker.run) for worker in workers]
    until(lambda: client.query("jobs", "queues", {"prefix": name})["queues"])
    until(
        lambda: [bool(row["slots"]) for row in client.query("jobs", "ring", {"queue": name})["workers"]] == [True] * 2
    )
    hung, behind = queue.submit("hang", key="a"), queue.submit("x", key="a")
    until(lambda: queue.job(hung)["state"] == "running")
    queue.cancel(hung)
    for number in [queue.submit("x", key=f"other {n}") for n in range(20)]:
        assert queue.wait(number, 60)["state"] == "done"
    assert queue.job(behind)["state"] == "waiting"
    may_end.set()
    assert queue.wait(behind, 60)["state"] == "done"
    for worker, run in zip(workers, runs, strict=True):
        worker.stop()
        run.result()


def test_a_dead_letter_keeps_the_cause_of_its_exception(client, name):
    def handler(job):
        raise ValueError("no address") from KeyError("to")

    queue = client.queue(name)
    number = queue.submit("x", attempts=1)
    queue.worker(handler, lease=60, until_empty=True).run()
    assert all(text in queue.job(number)["traceback"] for text in ["KeyError: 'to'", "in handler", "no address"])


@pytest.mark.parametrize(
    "options", [{"concurrency": 0}, {"concurrency": 2049}, {"concurrency": 1.5}, {"job_timeout": 0}]
)
def test_wrong_options_fail_at_once(client, name, options):
    with pytest.raises(ValueError, match=next(iter(options))):
        client.queue(name).worker(print, **options)


def test_an_exception_before_the_first_line_of_exit_still_ends_the_lock(client, name):
    def interrupt(frame, event, _):
        if event == "call" and frame.f_code.co_name == "__exit__":
            raise TimeoutError

    lock = client.lock(name, ttl=6)
    try:
        with lock:
            sys.settrace(interrupt)
    except TimeoutError:
        pass
    else:
        pytest.fail("nothing was raised")
    finally:
        sys.settrace(None)
    until(lambda: claims(client, name) == (0, 0))


def test_without_a_wait_a_lock_gives_up_if_no_server_has_ever_answered(monkeypatch):
    monkeypatch.setattr(hold, "_FIRST_ANSWER", 0.3)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        with quorate.Client(f"http://127.0.0.1:{closed.getsockname()[1]}", timeout=0.05) as client:
            with pytest.raises(quorate.NotAppliedError, match="ever answered"):
                client.lock("x").acquire()
            with pytest.raises(quorate.NotAppliedError, match="within 1 s"):
                client.lock("x").acquire(timeout=1)


def test_an_exit_on_another_thread_ends_no_worker(client, name, pool):
    queue = client.queue(name)
    numbers = [queue.submit(payload, attempts=1) for payload in ("bad", "good")]
    pool.submit(queue.worker(lambda job: job.payload == "bad" and sys.exit(2), lease=60, until_empty=True).run).result()
    assert [queue.job(number)["state"] for number in numbers] == ["dead", "done"]


def test_an_exit_by_a_timer_counts_as_an_attempt(quorate_cluster, client, name):
    number = client.queue(name).submit("x", attempts=1)
    code = f"""
import time
sys.stderr = sys.stdout
signal.signal(signal.SIGALRM, lambda *_: sys.exit(1))
client.queue({name!r}).worker(lambda job: (signal.setitimer(0, 0.05), time.sleep(600)), lease=600).run()
"""
    with python(code, quorate_cluster) as child:
        child.communicate(timeout=120)
    assert client.queue(name).job(number)["state"] == "dead"


def test_ctrl_c_costs_no_attempt_although_handlers_run_on(quorate_cluster, client, name):
    queue = client.queue(name)
    numbers = [queue.submit("x", attempts=1, key=key) for key in ("a", None)]
    code = f"""
import time
sys.stderr = sys.stdout
client.queue({name!r}).worker(lambda job: time.sleep(600), lease=8, concurrency=2).run()
"""
    with python(code, quorate_cluster) as child:
        until(lambda: all(queue.job(number)["state"] == "running" for number in numbers))
        child.send_signal(signal.SIGINT)
        child.communicate(timeout=120)
    until(lambda: all(queue.job(number)["state"] != "running" for number in numbers))
    assert [queue.job(number)["state"] for number in numbers] == ["ready", "ready"]


def test_the_child_of_a_handler_can_exit(quorate_cluster, client, name):
    number = client.queue(name).submit("x", attempts=1)
    code = f"""
sys.stderr = sys.stdout
def handler(job):
    return os.waitstatus_to_exitcode(os.waitpid(os.fork() or sys.exit(7), 0)[1])
client.queue({name!r}).worker(handler, lease=60, concurrency=2, until_empty=True).run()
"""
    with python(code, quorate_cluster) as child:
        child.communicate(timeout=120)
    assert client.queue(name).job(number)["result"] == "7"


def test_handlers_that_outlast_their_time_limit_do_not_pile_up(client, name, pool):
    queue, begun, may_end = client.queue(name), [], threading.Event()
    numbers = [queue.submit("x", attempts=1) for _ in range(12)]
    worker = queue.worker(lambda job: begun.append(job) or may_end.wait(), lease=60, job_timeout=0.05)
    run = pool.submit(worker.run)
    until(lambda: queue.job(numbers[8])["state"] == "dead")
    until(lambda: client.query("jobs", "ring", {"queue": name})["workers"][0]["slots"] == 0)
    assert queue.job(numbers[9])["state"] == "ready"
    may_end.set()
    until(lambda: len(begun) == 12)
    worker.stop()
    run.result()


def test_concurrent_handlers_do_not_share_the_context_of_the_caller(client, name):
    session = contextvars.ContextVar("session", default="none")
    session.set("shared")
    queue = client.queue(name)
    number = queue.submit("x")
    worker = queue.worker(lambda job: worker.stop() or session.get(), concurrency=2, lease=60)
    worker.run()
    assert queue.job(number)["result"] == "none"


def test_a_signal_stops_the_worker_but_ends_its_forked_children(quorate_cluster, client, name):
    number = client.queue(name).submit("x")
    code = f"""
import multiprocessing, time
context = multiprocessing.get_context("fork")

def handle(job):
    begun = context.Event()
    child = context.Process(target=lambda: begun.set() or time.sleep(600), daemon=True)
    child.start()
    begun.wait()
    child.terminate()
    child.join()
    os.kill(os.getpid(), signal.SIGTERM)
    return str(child.exitcode)

worker = client.queue({name!r}).worker(handle, lease=600)
worker.stop_on(signal.SIGTERM)
worker.run()
"""
    with python(code, quorate_cluster) as child:
        child.communicate(timeout=120)
    assert client.queue(name).job(number)["result"] == "-15"


def test_a_statement_that_ends_in_another_context_releases_its_own_permit(client, name):
    shared = client.lock(name, permits=2)

    def dependency():
        with shared:
            yield shared.token

    first, second = dependency(), dependency()
    tokens = [contextvars.Context().run(next, request) for request in (first, second)]
    contextvars.Context().run(second.close)
    assert [holder["token"] for holder in client.query("quorate-locks", "show", {"name": name})["holders"]] == tokens[
        :1
    ]
    first.close()


def test_the_default_lease_grows_with_the_threads(client, name):
    def left(job):
        ring = client.query("jobs", "ring", {"queue": name})
        return ring["workers"][0]["until_ms"] - ring["now_ms"]

    queue = client.queue(name)
    number = queue.submit("x")
    queue.worker(left, concurrency=200, until_empty=True).run()
    assert queue.wait_json(number) > 5_000


def test_the_default_lease_grows_with_the_threads_of_later_workers(quorate_cluster, name, pool):
    def leases(queue):
        ring = client.query("jobs", "ring", {"queue": queue})
        return [worker["until_ms"] - ring["now_ms"] for worker in ring["workers"]]

    with quorate_cluster.client() as client:
        for queue, concurrency in [(client.queue(name), 2), (client.queue(f"{name}-later"), 200)]:
            pool.submit(queue.worker(lambda job: leases(name), concurrency=concurrency).run)
            queue.wait(queue.submit("x"))
        assert client.queue(name).wait_json(client.queue(name).submit("x"))[0] > 5_000


def test_a_renewal_does_not_wait_for_the_starts_of_many_handlers(monkeypatch):
    runtime, order = ThreadRuntime(), []

    def start(task):
        if not order:
            for _ in range(20):
                runtime.spawn(None, is_long=True)
        elif len(order) == 1:
            runtime.spawn(None)
        order.append("handler" if task.is_long else "renewal")

    monkeypatch.setattr(runtime, "_hand_over", start)
    runtime.spawn(None, is_long=True)
    until(lambda: len(order) == 22)
    drive(runtime.close())
    assert order.index("renewal") == 2


@pytest.mark.parametrize(("earlier", "printed"), [("signal.SIG_DFL", ""), ("lambda *_: print('own')", "own\n")])
def test_a_signal_reaches_all_workers_and_the_program(quorate_cluster, name, earlier, printed):
    code = f"""
signal.signal(signal.SIGTERM, {earlier})
queue = client.queue({name!r})
workers = [queue.worker(print, lease=60, until_empty=True) for _ in range(3)]
for worker in workers:
    worker.stop_on(signal.SIGTERM)
workers.pop(0).run()
queue.submit("x")
signal.raise_signal(signal.SIGTERM)
for worker in workers:
    worker.run()
"""
    with python(code, quorate_cluster) as child:
        assert (child.communicate(timeout=120)[0], child.returncode) == (printed, 0)


@pytest.mark.parametrize("before", ["worker.run()", "signal.raise_signal(signal.SIGTERM); time.sleep(1)"])
def test_a_signal_that_stops_no_worker_ends_the_program(quorate_cluster, name, before):
    code = f"""
import time
worker = client.queue({name!r}).worker(print, lease=60, until_empty=True)
worker.stop_on(signal.SIGTERM)
{before}
print("alive")
signal.raise_signal(signal.SIGTERM)
"""
    with python(code, quorate_cluster) as child:
        assert (child.communicate(timeout=120)[0], child.returncode) == ("alive\n", -signal.SIGTERM)


def test_a_signal_that_arrives_twice_lets_the_job_finish(quorate_cluster, client, name):
    number = client.queue(name).submit("x")
    code = f"""
quorate._runtime.signals._ECHO = 600
worker = client.queue({name!r}).worker(lambda job: [signal.raise_signal(signal.SIGTERM) for _ in "12"], lease=60)
worker.stop_on(signal.SIGTERM)
worker.run()
"""
    with python(code, quorate_cluster) as child:
        assert child.wait(120) == 0
    assert client.queue(name).job(number)["state"] == "done"


def test_ctrl_c_can_stop_a_worker_of_asyncio_after_its_job(quorate_cluster, client, name):
    number = client.queue(name).submit("x")
    code = f"""
import asyncio
async def main():
    worker = quorate.AsyncClient().queue({name!r}).worker(lambda job: signal.raise_signal(signal.SIGINT), lease=60)
    worker.stop_on(signal.SIGINT)
    await worker.run()
asyncio.run(main())
"""
    with python(code, quorate_cluster) as child:
        assert child.wait(120) == 0
    assert client.queue(name).job(number)["state"] == "done"


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_closing_the_client_costs_no_attempt(quorate_cluster, client, name, is_cancelled):
    number = client.queue(name).submit("x", attempts=1)

    async def work():
        begun = asyncio.Event()
        async with quorate_cluster.async_client() as own:
            worker = own.queue(name).worker(lambda job: begun.set() or asyncio.Event().wait(), lease=12, concurrency=2)
            run = asyncio.create_task(worker.run())
            await begun.wait()
            if is_cancelled:
                run.cancel()
        await asyncio.wait([run])

    asyncio.run(work())
    until(lambda: client.queue(name).job(number)["state"] != "running")
    assert client.queue(name).job(number)["state"] == "ready"


@pytest.mark.parametrize("concurrency", [1, 2])
@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_finished_job_does_not_return_to_the_queue(quorate_cluster, name, monkeypatch, concurrency, is_cancelled):
    complete, leave = member.complete, member.Member.leave
    reporting, leaving = asyncio.Event(), asyncio.Event()

    async def slow_complete(*args):
        reporting.set()
        await leaving.wait()
        await asyncio.sleep(0.1)
        return await complete(*args)

    async def work():
        async with quorate_cluster.async_client() as own:
            run = asyncio.create_task(own.queue(name).worker(repr, lease=60, concurrency=concurrency).run())
            await reporting.wait()
            if is_cancelled:
                run.cancel()
                await asyncio.wait([run])
        await asyncio.wait([run])

    monkeypatch.setattr(member, "complete", slow_complete)
    # A busy machine may need longer for the report than a worker waits.
    monkeypatch.setattr(member.Member, "leave", lambda self, *_: leaving.set() or leave(self, 120))
    with quorate_cluster.client() as client:
        number = client.queue(name).submit("x")
        asyncio.run(work())
        assert client.queue(name).job(number)["state"] == "done"


@pytest.mark.parametrize("concurrency", [1, 2])
@pytest.mark.parametrize("state", ["done", "cancelled", "ready"])
def test_an_interrupted_attempt_restarts_with_its_token(client, name, concurrency, state):
    def handler(job):
        runs.append((job.token, job.fence, job.last_progress))
        job.completion.counter(name).add(1)
        if len(runs) == 1:
            # As in an outage, only the worker's own timer ends.
            until(lambda: job._timer.end() or job.lost)
            job.progress("half")
            if state == "cancelled":
                queue.cancel(job.id)
            if state == "ready":
                worker.stop()

    queue, runs = client.queue(name), []
    number = queue.submit("x", attempts=1)
    worker = queue.worker(handler, lease=600, concurrency=concurrency, until_empty=True)
    worker.run()
    until(lambda: queue.job(number)["state"] == state)
    token = runs[0][0]
    assert runs[1:] == ([(token, token, "half")] if state == "done" else [])
    assert client.counter(name).get() == len(runs) - 1


@pytest.mark.parametrize("concurrency", [1, 2])
def test_a_fenced_worker_returns_its_job_with_its_progress(client, name, concurrency):
    def handler(job):
        lock.release()
        job.progress("half")
        until(lambda: job.lost)

    number = client.queue(name).submit("x")
    with client.lock(name, ttl=600) as lock, pytest.raises(quorate.RefusedError):
        lock.client.queue(name).worker(handler, lease=9, concurrency=concurrency).run()
    until(lambda: client.queue(name).job(number)["progress"] == "half")


def test_a_job_in_a_process_pool_is_not_lost_and_drops_no_writes(quorate_cluster, client, name):
    number = client.queue(name).submit("x", attempts=1)
    code = f"""
import multiprocessing

def compute(job):
    job._timer.end()
    print(job.lost)
    job.completion.counter({name!r}).add(1)

with multiprocessing.get_context("fork").Pool(1) as pool:
    client.queue({name!r}).worker(lambda job: pool.apply(compute, [job]), lease=60, until_empty=True).run()
"""
    with python(code, quorate_cluster) as child:
        assert child.communicate(timeout=120)[0] == "False\n"
    assert client.queue(name).job(number)["error"].startswith("RuntimeError")


def test_a_job_of_asyncio_can_be_sent_to_another_process(quorate_cluster, client, name):
    async def handle(job):
        await asyncio.sleep(0)
        return pickle.loads(pickle.dumps(job)).payload

    async def work():
        async with quorate_cluster.async_client() as own:
            await own.queue(name).worker(handle, lease=60, until_empty=True).run()

    number = client.queue(name).submit("x", attempts=1)
    asyncio.run(work())
    assert client.queue(name).job(number)["result"] == "x"


def test_more_waiters_than_open_files_leave_files_for_the_program(quorate_cluster, name):
    code = f"""
import asyncio, resource
resource.setrlimit(resource.RLIMIT_NOFILE, (128, 128))

async def main():
    own = quorate.AsyncClient(timeout=60)

    async def take():
        async with own.lock({name!r}, ttl=600):
            open(os.devnull).close()

    async with own.lock({name!r}, ttl=600):
        waiters = asyncio.gather(*(take() for _ in range(140)))
        while (await own.query("locks", "show", {{"name": {name!r}}}))["waiting"] < 140:
            await asyncio.sleep(0.1)
        for file in [open(os.devnull) for _ in range(8)]:
            file.close()
    await waiters

asyncio.run(main())
"""
    with python(code, quorate_cluster) as child:
        assert child.wait(120) == 0


@pytest.mark.parametrize("is_lost", [False, True])
def test_a_completion_takes_the_next_job_and_no_job_runs_twice(client, name, monkeypatch, is_lost):
    complete_and_take, requests = link.Link.complete_and_take, []

    async def recording(*args):
        requests.append(await complete_and_take(*args))
        return None if is_lost else requests[-1]

    monkeypatch.setattr(link.Link, "complete_and_take", recording)
    queue, ran = client.queue(name), []
    numbers = [queue.submit("x", attempts=1) for _ in range(3)]
    queue.worker(lambda job: ran.append(job.id), lease=60, until_empty=True).run()
    assert (ran, [queue.job(number)["state"] for number in numbers]) == (numbers, ["done"] * 3)
    assert [job["id"] for taken in requests for job in taken["jobs"]] == numbers[1:]
