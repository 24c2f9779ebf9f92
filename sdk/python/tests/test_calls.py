"""Calls that are in flight at the same time, and callers that give up."""

import asyncio
import signal
import socket
from contextlib import suppress

import pytest

import quorate
from quorate._runtime.base import SilenceError
from support import PATIENCE, Forward, patient, problem, until


async def seen(proxy, count):
    await asyncio.to_thread(until, lambda: len(proxy.batches) >= count)


def test_threads_get_their_own_replies(client, name, pool):
    values = pool.map(lambda _: client.counter(name).add(), range(640))
    assert sorted(values) == list(range(1, 641))


def test_tasks_share_requests_beyond_the_window(proxy, name):
    async def main():
        async with patient(quorate.AsyncClient, proxy) as client:
            return await asyncio.gather(*(client.counter(name).add() for _ in range(1500)))

    assert sorted(asyncio.run(main())) == list(range(1, 1501))
    assert [len(items) for _, items in proxy.batches] == [1000, 500]


def test_each_command_of_a_batch_has_its_own_error(proxy, name):
    async def main():
        async with patient(quorate.AsyncClient, proxy) as client:
            counter = client.counter(name)
            calls = [
                counter.add(),
                counter.add(5, max=2),
                counter.add(2**63),
                client.fenced(1).counter(name).add(),
                client.call("nothing", "add"),
                client.call("cluster", "snapshot"),
                counter.add(),
            ]
            return await asyncio.gather(*calls, return_exceptions=True)

    first, *errors, last = asyncio.run(main())
    assert (first, last, {type(error) for error in errors}) == (1, 2, {quorate.RefusedError})
    causes = [error.refusal or error.code for error in errors]
    assert causes == ["out_of_bounds", "bad_request", "fenced", "unknown_service", "unknown_service"]


def test_a_batch_that_is_refused_as_a_whole_is_split(proxy, name):
    def refuse_13(items, forward):
        return (
            problem(400, "bad_request") if any(item["counter"]["add"]["amount"] == 13 for item in items) else forward()
        )

    async def main():
        async with patient(quorate.AsyncClient, proxy) as client:
            calls = [client.counter(name).add(amount) for amount in (1, 1, 13, 1, 1)]
            return await asyncio.gather(*calls, return_exceptions=True)

    proxy.on_batch = refuse_13
    results = asyncio.run(main())
    assert isinstance(results.pop(2), quorate.RefusedError) and results == [1, 2, 3, 4]


def test_cancelled_callers_disturb_no_others(proxy, name):
    async def main():
        async with patient(quorate.AsyncClient, proxy) as client:
            counter = client.counter(name)
            proxy.gate.clear()
            sent = [asyncio.create_task(counter.add()) for _ in range(1000)]
            await seen(proxy, 1)
            # The window is full, so these wait.
            unsent, kept = asyncio.create_task(counter.add(10_000)), asyncio.create_task(counter.add())
            await asyncio.sleep(0)
            for task in [*sent[:-1], unsent]:
                task.cancel()
            proxy.gate.set()
            assert (await sent[-1], await kept) == (1000, 1001)

    asyncio.run(main())
    assert proxy.batches[-1][0]["Quorate-Acked"] == "1000"


def test_a_short_timeout_ends_only_its_own_call(proxy, name):
    async def main():
        async with patient(quorate.AsyncClient, proxy) as client:
            await client.counter(name).add()
            proxy.gate.clear()
            hasty = asyncio.create_task(client.with_timeout(0.2).counter(name).add())
            calm = asyncio.create_task(client.counter(name).add())
            with pytest.raises(quorate.Error, match="before the timeout") as raised:
                await hasty
            proxy.gate.set()
            # On a busy machine, the time can be over before the batch is sent.
            assert await calm == {quorate.OutcomeUnknownError: 3, quorate.NotAppliedError: 2}[raised.type]

    asyncio.run(main())


def test_close_ends_the_calls_of_other_threads(proxy, name, pool):
    client = patient(quorate.Client, proxy)
    proxy.gate.clear()
    add = pool.submit(client.counter(name).add)
    poll = pool.submit(client.election(name).next_leader)
    until(lambda: proxy.batches)
    client.close()
    assert isinstance(add.exception(), quorate.OutcomeUnknownError)
    assert isinstance(poll.exception(), quorate.NotAppliedError)
    with pytest.raises(quorate.NotAppliedError, match="closed"):
        client.counter(name).get()
    client.close()


def test_an_idle_session_is_kept_alive_and_closed_at_the_end(proxy, name):
    # On a busy machine, the session can expire before its first command.
    with patient(quorate.Client, proxy, session_ttl=1) as client, suppress(quorate.OutcomeUnknownError):
        client.counter(name).add()
        until(lambda: any(path.endswith("/keepalive") for _, path in proxy.requests))
    with patient(quorate.Client, proxy) as client:
        client.counter(name).add()
    until(lambda: ("DELETE", f"/v1/sessions/{proxy.batches[-1][0]['Quorate-Session']}") in proxy.requests)


def test_a_signal_handler_can_call_while_its_thread_opens_the_session(proxy, name, monkeypatch):
    forward, signals, replies = Forward.forward, [signal.SIGUSR1], []

    def interrupt(self, body):
        if self.path == "/v1/sessions" and signals:
            signal.raise_signal(signals.pop())
            until(lambda: replies)
        return forward(self, body)

    def handle(*_):
        try:
            replies.append(client.with_timeout(10).counter(name).add())
        except quorate.Error as error:
            replies.append(error)

    monkeypatch.setattr(Forward, "forward", interrupt)
    previous = signal.signal(signal.SIGUSR1, handle)
    try:
        with patient(quorate.Client, proxy) as client:
            replies.append(client.counter(name).add())
    finally:
        signal.signal(signal.SIGUSR1, previous)
    assert replies == [1, 2]
    assert len({headers["Quorate-Session"] for headers, _ in proxy.batches}) == 1


def test_without_a_server_nothing_is_applied():
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{unused.getsockname()[1]}"
        with quorate.Client(address, timeout=0.1) as client:
            for call in (client.counter("any").add, client.counter("any").get, client.lock("any", wait=0.1).acquire):
                with pytest.raises(quorate.NotAppliedError):
                    call()


def test_a_timeout_during_a_connection_attempt_is_no_unknown_outcome(proxy, name, monkeypatch):
    async def never_connect(*_):
        raise SilenceError

    with patient(quorate.Client, proxy) as client:
        client.counter(name).add()
        with monkeypatch.context() as patch:
            patch.setattr("quorate._runtime.blocking.BlockingSocket.connect", never_connect)
            with pytest.raises(quorate.NotAppliedError, match="before the timeout"):
                client.with_timeout(0.05).counter(name).add()


def test_the_success_of_another_program_is_no_reply(proxy, name):
    proxy.RequestHandlerClass = type("Empty", (Forward,), {"forward": lambda *_: (200, {})})
    with patient(quorate.Client, proxy) as client:
        for call in (client.counter(name).add, client.counter(name).get):
            with pytest.raises(quorate.NotAppliedError, match="not that of a Quorate server"):
                call()


def test_a_with_statement_on_a_handle_leaves_the_client_open(client, name):
    with client.with_timeout(PATIENCE) as handle:
        handle.counter(name).add()
    assert client.counter(name).get() == 1


def test_proxies_of_the_environment_are_ignored(quorate_cluster, proxy, name, monkeypatch):
    monkeypatch.setenv("ALL_PROXY", proxy.url)
    monkeypatch.delenv("NO_PROXY", raising=False)
    monkeypatch.delenv("no_proxy", raising=False)
    with quorate_cluster.client() as client:
        assert client.counter(name).add() == 1
    assert not proxy.batches


def test_bad_arguments_fail_before_anything_is_sent(client, name):
    with pytest.raises(TypeError):
        client.call("counter", "add", {"amount": object()})
    with pytest.raises(TypeError):
        client.fenced(None)
    with pytest.raises(TypeError):
        client.queue(None)
    with pytest.raises(ValueError, match="8 MiB"):
        client.register(name).set("x" * (8 << 20))
    with pytest.raises(ValueError, match="ttl"):
        client.counter(name).set(1, ttl=-1)
    with pytest.raises(ValueError, match="name of a service"):
        client.query("..", "metrics")
    with pytest.raises(ValueError, match="position"):
        client.counter(name).watch(after="1&topic=x")
