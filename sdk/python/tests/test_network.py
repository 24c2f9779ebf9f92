"""Names, odd responses, hung servers, and reads in bulk, for both runtimes."""

import asyncio
import inspect
import os
import socket
import threading
from contextlib import suppress

import pytest

import quorate
from quorate._engine.connection import Response
from quorate._runtime.base import WireError
from support import PATIENCE, patient, problem, until


@pytest.fixture(params=[quorate.Client, quorate.AsyncClient])
def kind(request):
    return request.param


@pytest.fixture
def done():
    """Returns the result of a call of either client."""
    loop = asyncio.new_event_loop()
    yield lambda call: loop.run_until_complete(call) if inspect.isawaitable(call) else call
    loop.close()


class NameServer:
    def __init__(self):
        self.gate, self.lookups, self.hosts = threading.Event(), 0, ["127.0.0.1"]
        self.real = socket.getaddrinfo

    def __call__(self, host, port, *args, **options):
        if host != "quorate.test":
            return self.real(host, port, *args, **options)
        self.lookups += 1
        self.gate.wait(PATIENCE)
        if not self.hosts:
            raise socket.gaierror(socket.EAI_AGAIN, "from the test")
        return [row for host in self.hosts for row in self.real(host, port, *args, **options)]


@pytest.fixture
def dns(monkeypatch, proxy):
    monkeypatch.setattr(socket, "getaddrinfo", server := NameServer())
    proxy.url = proxy.url.replace("127.0.0.1", "quorate.test")
    yield server
    server.gate.set()


def test_a_lookup_outlives_its_calls_and_its_answer_outlives_the_name_server(kind, done, dns, proxy, name, monkeypatch):
    client = patient(kind, proxy)
    for _ in range(3):
        with pytest.raises(quorate.NotAppliedError):
            done(client.with_timeout(0.05).counter(name).add())
    assert dns.lookups <= 1
    dns.gate.set()
    assert done(client.counter(name).add()) == 1
    dns.hosts, before = [], dns.lookups
    monkeypatch.setattr("quorate._engine.names._REFRESH", 0)
    until(lambda: done(client.counter(name).get()) and dns.lookups > before + 1)
    done(client.close())


def test_a_name_is_looked_up_again_when_its_addresses_refuse(kind, done, dns, proxy, name, pool):
    dns.hosts = ["127.0.0.2"]
    dns.gate.set()
    pool.submit(lambda: until(lambda: dns.lookups > 1) and dns.hosts.append("127.0.0.1"))
    client = patient(kind, proxy)
    assert done(client.counter(name).add()) == 1
    done(client.close())


def test_a_long_poll_leaves_a_request_that_hangs(kind, done, proxy, client, name):
    def hang_once(request):
        if "wait_ms" in request.path and not request.path.endswith("=0") and proxy.gate.is_set():
            asked.append(int(request.path.rpartition("=")[2]))
            proxy.gate.clear()
            client.election(name).campaign("a", ttl=600).acquire()
            proxy.gate.wait(PATIENCE)

    asked, proxy.intercept = [], hang_once
    other = kind(proxy.url, timeout=PATIENCE, attempt_timeout=0.2)
    assert done(other.query("locks", "leader", {"name": name, "wait_ms": 60_000}))["leader"] and asked[0] < 30_000
    done(other.close())


def test_the_late_reply_to_a_release_counts(kind, done, proxy):
    releases, is_repeated = [], threading.Event()

    def intercept(request):
        if "revoke_lease" not in request.path:
            return None
        releases.append(request)
        # Only the first attempt gets an answer, and only after its time limit.
        if releases[0] is request:
            is_repeated.wait(PATIENCE)
            return 200, {"revision": 1}
        is_repeated.set()
        proxy.gate.wait(PATIENCE)
        return problem(503, "no_primary")

    client = kind(proxy.url, timeout=PATIENCE, attempt_timeout=0.2)
    lease = done(client.lease(3600).grant())
    proxy.gate.clear()
    proxy.intercept = intercept
    done(lease.revoke())
    assert lease.ended and 2 <= len(releases) <= 5
    done(client.close())


def test_the_late_reply_that_opens_a_session_counts(kind, done, proxy, name):
    openings, is_repeated = [], threading.Event()

    def intercept(request):
        if request.path != "/v1/sessions":
            return None
        openings.append(request)
        if openings[0] is request:
            is_repeated.wait(PATIENCE)
            return None
        is_repeated.set()
        return problem(503, "no_primary")

    proxy.intercept = intercept
    client = kind(proxy.url, timeout=PATIENCE, attempt_timeout=0.2)
    assert done(client.counter(name).add(1)) == 1
    assert len(openings) >= 2
    done(client.close())


def test_a_call_leaves_a_replaced_primary_but_not_a_slow_one(kind, done, proxy, second_proxy, name, monkeypatch):
    members, primary = [{"name": "S1", "url": proxy.url}, {"name": "S2", "url": second_proxy.url}], "S1"

    def intercept(request):
        if request.path == "/v1/cluster" or request.path.startswith("/v1/status"):
            return 200, {"primary": primary, "servers": members}
        if request.server is proxy:
            proxy.gate.wait(PATIENCE)

    proxy.intercept = second_proxy.intercept = intercept
    client = patient(kind, proxy)
    assert done(client.counter(name).add()) == 1
    second_proxy.cluster = proxy.cluster
    monkeypatch.setattr("quorate._engine.http._PATIENCE", 0)
    until(lambda: done(client.counter(name).get()) and len(second_proxy.requests) > 2)
    assert set(second_proxy.requests) == {("GET", "/v1/status?confirm=true")}

    primary = "S2"
    proxy.gate.clear()
    assert done(client.counter(name).add()) == 2
    assert "POST" in dict(second_proxy.requests)
    proxy.gate.set()
    done(client.close())


def test_callers_who_always_cancel_early_leave_a_hung_server(quorate_cluster, name):
    async def main(hung):
        async with quorate.AsyncClient([hung, *quorate_cluster.servers], attempt_timeout=1) as client:
            for _ in range(5 * PATIENCE):
                with suppress(asyncio.TimeoutError):
                    return await asyncio.wait_for(client.counter(name).get(), 0.2)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        assert asyncio.run(main(f"127.0.0.1:{listener.getsockname()[1]}")) == 0


def test_thousands_of_reads_follow_hundreds_that_were_cancelled(quorate_cluster, name):
    async def main():
        async with quorate_cluster.async_client(timeout=PATIENCE) as client:
            counter = client.counter(name)
            for rounds in range(30):
                reads = [asyncio.create_task(counter.get()) for _ in range(20)]
                for _ in range(rounds):
                    await asyncio.sleep(0)
                for read in reads:
                    read.cancel()
            assert await asyncio.gather(*(counter.get() for _ in range(3000))) == [0] * 3000
        assert len(asyncio.all_tasks()) == 1

    files = len(os.listdir("/proc/self/fd"))
    asyncio.run(main())
    assert len(os.listdir("/proc/self/fd")) <= files


def test_an_expired_command_does_not_hold_up_one_that_waits_for_a_session(proxy, name):
    async def main():
        async with patient(quorate.AsyncClient, proxy) as client:
            calm, hasty = (
                asyncio.create_task(each.counter(name).add()) for each in (client, client.with_timeout(0.05))
            )
            with pytest.raises(quorate.NotAppliedError):
                await hasty
            proxy.intercept = lambda _: None
            assert await calm == 1

    proxy.intercept = lambda _: problem(503, "no_primary")
    asyncio.run(main())


@pytest.mark.parametrize("size", [1, 1000])
@pytest.mark.parametrize(
    ("rest", "keeps_alive"),
    [
        (b"Content-Length: 2\r\n\r\n{}", True),
        (b"Content-Length: 2\r\nConnection: close\r\n\r\n{}", False),
        (b"Transfer-Encoding: chunked\r\n\r\n1\r\n{\r\n1\r\n}\r\n0\r\nTrailer: x\r\n\r\n", True),
        (b"\r\n{}", False),
    ],
)
def test_a_response_may_have_any_framing(rest, keeps_alive, size):
    response, data = Response(), b"HTTP/1.1 103 Hints\r\n\r\nHTTP/1.1 200 OK\r\nQUORATE-Cluster: id\r\n" + rest
    for at in range(0, len(data), size):
        assert not response.is_complete
        response.feed(data[at : at + size])
    if not response.is_complete:
        response.feed_end()
    assert (response.status, response.header(b"quorate-cluster"), response.body) == (200, "id", b"{}")
    assert response.keeps_alive == keeps_alive


@pytest.mark.parametrize("data", [b"-ERR\r\n", b"HTTP/1.1 200", b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n{}"])
def test_a_cut_or_foreign_response_is_an_error(data):
    response = Response()
    with pytest.raises(WireError):
        response.feed(data)
        response.feed_end()
