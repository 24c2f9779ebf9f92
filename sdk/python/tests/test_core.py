import random
import time
from collections import deque
from unittest.mock import AsyncMock, MagicMock

import pytest

from quorate import NotAppliedError, OutcomeUnknownError, RefusedError
from quorate._core import session as sessions
from quorate._core import timer
from quorate._core.events import Cursor, Event
from quorate._core.poll import Poll
from quorate._core.request import query
from quorate._core.retry import Failure, Kind, Retries, foreign, judge
from quorate._core.servers import Servers, keeps_secret, parse
from quorate._core.session import WINDOW, Command, Session
from quorate._engine import probes
from quorate._runtime.blocking import drive
from support import problem

A, B, C = (f"http://10.0.0.{n}:8001" for n in (1, 2, 3))
REFUSED = Failure(Kind.BROKEN, "connection refused")
SLOW = Failure(Kind.SLOW, "no answer")


def command():
    return Command("counter", "add", {"amount": 1}, 5)


def knowing(*proven, **options):
    """A is given, and B and C are members."""
    servers = Servers([A], None, **options)
    servers.learn({"servers": [{"url": B}, {"url": C}]})
    for url in proven:
        servers.answered(url, "a" * 32, success=True)
    return servers


def fail(retries, failure):
    """Returns the pause, and the next server."""
    return retries.after(failure), retries.choose()


@pytest.mark.parametrize(
    ("text", "url"),
    [(" Host:1 ", "http://host:1"), ("https://a.example/", "https://a.example:443"), ("[::1]:5", "http://[::1]:5")],
)
def test_addresses_have_one_form(text, url):
    assert parse(text) == url


@pytest.mark.parametrize(
    "text",
    ["", "8001", "host", "a:0", "a:65536", "ftp://a:1", "a:1/v1", "a..b:1", "1.2.3.999:1", "[:::]:1", "u:pw@a:1"],
)
def test_a_bad_address_is_rejected(text):
    with pytest.raises(ValueError, match="address") as raised:
        parse(text)
    assert "pw" not in str(raised.value)


def test_only_tls_and_loopback_keep_a_token_secret():
    assert all(map(keeps_secret, ["https://a:1", "http://localhost:1", "http://127.0.0.2:1", "http://[::1]:1"]))
    assert not any(map(keeps_secret, [A, "http://localhost.example:1", "http://127.0.0.1.example:1"]))


def test_members_are_learned_without_witnesses_and_never_from_an_older_membership():
    def status(log_id, *urls):
        members = [{"name": url, "url": url} for url in urls] + [{"url": "http://w:1", "role": "witness"}, {}]
        return {"membership": {"log_id": log_id}, "primary": urls[0], "servers": members}

    servers = Servers([A], None)
    assert (servers.learn(status("2-10", B, C)), servers.order) == (B, (A, B, C))
    assert (servers.learn(status("2-9", C)), servers.order) == (None, (A, B, C))
    servers.avoid(A)
    assert (servers.learn(status("3-1", C)), servers.order) == (C, (C, A))


def test_the_first_success_pins_the_cluster():
    servers = Servers([A], None)
    assert servers.answered(A, "b" * 32, success=False) and servers.answered(A, "a" * 32, success=True)
    assert not servers.answered(A, "b" * 32, success=True)
    assert servers.cluster == "a" * 32


def test_a_hint_is_followed_at_once_unless_its_server_was_unreachable():
    retries, hint = Retries(knowing(A, B, C), 1), judge(*problem(421, "not_primary", primary=C))
    assert fail(retries, hint) == (0, C)
    assert fail(retries, REFUSED) == (0, B)
    assert retries.after(hint) > 0 and retries.choose() == A


@pytest.mark.parametrize("failure", [REFUSED, SLOW, judge(502, None), judge(*problem(421, "not_primary", primary=C))])
def test_a_request_stays_with_the_proven_address_until_a_probe_finds_another(failure):
    servers = knowing(A)
    retries = Retries(servers, 1)
    for _ in range(20):
        pause, server = fail(retries, failure)
        assert 0 < pause <= 0.25 and server == A
    assert servers.doubtful() == [B, C]
    servers.answered(C, "a" * 32, success=True)
    assert retries.choose() == C


def test_a_silent_address_is_only_probed_until_it_answers():
    servers = knowing(A, B)
    retries = Retries(servers, 1)
    assert [fail(retries, failure)[1] for failure in (SLOW, REFUSED, REFUSED)] == [B, B, B]
    assert A in servers.doubtful()
    servers.answered(A, "", success=False)
    assert retries.choose() == A


def test_without_discovery_neither_members_nor_hints_are_used():
    servers = knowing(A, discovers=False)
    assert fail(Retries(servers, 1), judge(*problem(421, "not_primary", primary=C)))[1] == A
    assert (servers.order, servers.doubtful()) == ((A,), [])


def test_a_long_poll_waits_a_second_at_a_time_and_not_at_all_after_a_failure():
    poll = Poll(query("own", "get", {"wait_ms": 60_000}), 0, 1)
    assert poll.next(0, 1).target.endswith("wait_ms=1000") and not poll.is_final(1)
    poll.hurry()
    assert poll.next(3, 1).target.endswith("wait_ms=0") and not poll.is_final(3)
    assert 1 < poll.next(3, 500).wait <= 10 and poll.is_final(3.5)
    poll = Poll(query("own", "get", {"wait_ms": 60_000}), 0, 1)
    assert poll.next(59.5, 1).wait == 0.5 and poll.is_final(60)


@pytest.mark.parametrize(("is_untrusted", "after", "is_due"), [(False, 1, True), (True, 1, False), (True, 6, True)])
def test_an_address_whose_certificate_is_not_trusted_is_rarely_probed(monkeypatch, is_untrusted, after, is_due):
    clock, runtime = MagicMock(time), MagicMock()
    monkeypatch.setattr(probes, "time", clock)
    http = MagicMock(attempt=AsyncMock(return_value=Failure(Kind.STRANGER, "", is_untrusted=is_untrusted)))
    prober = probes.Probes(runtime, http, MagicMock(), 1)
    clock.monotonic.return_value = 0
    drive(prober._probe(A))
    clock.monotonic.return_value = after
    prober.start(A)
    assert runtime.spawn.called == is_due


def test_a_slow_link_does_not_starve_a_long_poll():
    poll = Poll(query("own", "get", {"wait_ms": 60_000}), 0, 1)
    assert [poll.next(now, 1) and poll.is_final(now + 3) for now in (0, 3)] == [False, True]


def test_a_command_that_was_given_up_is_not_sent_and_frees_its_number():
    session = Session(1, 60)
    gone, late, kept = batch = session.take(deque(command() for _ in range(3)))
    gone.done, late.deadline = True, 0
    assert session.launch(batch, None) == [kept] and not gone.is_in_doubt and not late.is_in_doubt
    assert session.request([kept]).headers["Quorate-Acked"] == "2"


def test_servers_that_point_to_each_other_cause_pauses():
    retries = Retries(Servers([A, B], None), 1)
    pauses = [fail(retries, judge(*problem(421, "not_primary", primary=url)))[0] for url in (B, A, B, A)]
    assert pauses[:3] == [0, 0, 0] and pauses[3] > 0


def test_the_time_limit_of_a_renewal_grows_late():
    retries, limits = Retries(Servers([A], None), 1, is_urgent=True), []
    for _ in range(4):
        retries.after(SLOW)
        limits.append(retries.attempt_timeout)
    assert limits == [1, 2, 4, 8]


def test_a_slow_attempt_gets_more_time_and_overload_keeps_its_server():
    servers = Servers([A, B], None)
    retries = Retries(servers, 1)
    assert retries.after(judge(*problem(429, "overloaded", retry_after_ms=2000))) >= 2 and retries.choose() == A
    retries.after(SLOW)
    assert (retries.choose(), retries.attempt_timeout, servers.order) == (B, 2, (B, A))


@pytest.mark.parametrize(
    ("failure", "first", "after_a_lost_reply"),
    [
        (judge(*problem(409, "refused", refusal="session_expired")), RefusedError, RefusedError),
        (judge(*problem(401, "unauthenticated")), RefusedError, OutcomeUnknownError),
        (judge(*problem(410, "session_expired")), OutcomeUnknownError, OutcomeUnknownError),
        (foreign("a", "b", maybe_applied=False), RefusedError, OutcomeUnknownError),
        (judge(404, "<html>"), RefusedError, OutcomeUnknownError),
        (Failure(Kind.STRANGER, "not trusted"), NotAppliedError, OutcomeUnknownError),
    ],
)
def test_only_a_services_refusal_proves_that_no_attempt_was_applied(failure, first, after_a_lost_reply):
    retries = Retries(Servers([A], None), 1)
    assert retries.after(failure) is None
    assert (type(retries.error(False)), type(retries.error(True))) == (first, after_a_lost_reply)


def test_an_error_of_a_proxy_may_hide_an_applied_command():
    assert judge(502, None).maybe_applied and not judge(429, None).maybe_applied


@pytest.mark.parametrize("seed", range(3))
def test_no_number_is_used_twice_or_acknowledged_while_it_is_awaited(seed):
    choose, session = random.Random(seed), Session(1, 60)
    waiting, flights, numbers = deque(command() for _ in range(3 * WINDOW)), [], []
    while waiting or flights:
        if batch := session.take(waiting):
            flights.append(batch)
            numbers += [each.sequence for each in batch]
        batch = flights.pop(choose.randrange(len(flights)))
        headers = session.request(batch).headers
        runs = [[int(end) for end in run.split("-")] for run in headers["Quorate-Sequence"].split(",")]
        assert [n for first, last in runs for n in range(first, last + 1)] == [each.sequence for each in batch]
        awaited = [each.sequence for flight in [batch, *flights] for each in flight]
        assert numbers[-1] - WINDOW <= int(headers["Quorate-Acked"]) < min(awaited)
        for each in batch:
            each.done = choose.random() < 0.7
        flights += filter(None, [session.settle(batch)])
    assert numbers == list(range(1, 3 * WINDOW + 1)) and session.room == WINDOW


def test_each_command_of_a_batch_has_its_own_outcome():
    session = Session(1, 60)
    batch = session.take(deque(command() for _ in range(3)))
    busy, refusal = ({"refused": {**problem(status, "any")[1], "status": status}} for status in (429, 403))
    assert session.receive(batch, [{"refused": {}, "revision": 7}, busy, refusal]).kind is Kind.BUSY
    assert batch[0].result()["revision"] == 7 and isinstance(batch[2].outcome, RefusedError)
    assert session.settle(batch) == [batch[1]]
    assert session.receive([batch[1]], []).maybe_applied


def test_a_session_is_not_used_after_a_pause_as_long_as_its_ttl(monkeypatch):
    session = Session(1, 60)
    assert session.is_usable
    monkeypatch.setattr(sessions, "clock", lambda: timer.clock() + 60)
    assert not session.is_usable


def test_a_timer_ends_before_the_ttl_and_stays_ended(monkeypatch):
    monkeypatch.setattr(timer, "clock", lambda: now)
    now, lease = 50, timer.Timer(0, 100)
    lease.extend(40, 100)
    assert lease.remaining == 89
    now = 139
    lease.extend(138, 100)
    assert lease.remaining == 0


@pytest.mark.parametrize("size", [1, 7, 1000])
def test_a_cursor_returns_each_event_once_however_the_stream_is_cut(size):
    stream = ": hi\n\nid: 4.0\ndata: 0\n\nid: 5.0\r\nevent: é\r\ndata: [1,\r\ndata: 2]\r\n\r\n"
    stream += "id: 6\n\nid: 6.1\ndata: 3\n\nid: 7"
    cursor, data = Cursor("own", [], "", 4), stream.encode()
    assert cursor.request().target.endswith("from=4")
    items = [item for at in range(0, len(data), size) for item in cursor.read(data[at : at + size])]
    assert items == [Event("é", [1, 2], "5.0"), "6"]
    assert cursor.request().headers == {"Last-Event-ID": "6"}
    assert cursor.read(b"id: 8\n\n") == ["8"]
