"""Errors that a wait, a hold or a worker outlasts, and errors that end it."""

import pytest

import quorate
from quorate._core import credential
from quorate._engine import member
from support import PATIENCE, patient, problem, refusal, until

WAITS = {
    "lock": lambda client, name: client.lock(name, ttl=60, wait=3600).acquire(),
    "leader": lambda client, name: client.election(name).next_leader({"token": 1}),
    "limit": lambda client, name: client.limit(name, rate=1).take(wait=3600),
    "worker": lambda client, name: client.queue(name).worker(print, lease=60, until_empty=True).run(),
}
UNAUTHENTICATED = problem(401, "unauthenticated")
LASTING = {"unauthenticated": 401, "forbidden": 403, "wrong_cluster": 409}


@pytest.fixture
def token_file(tmp_path):
    (tmp_path / "token").write_text("old")
    return tmp_path / "token"


def accept_only_the_new_token(request):
    token = request.headers["Authorization"]
    del request.headers["Authorization"]
    return None if token == "Bearer new" else UNAUTHENTICATED


@pytest.mark.parametrize("wait", WAITS)
def test_a_wait_outlasts_the_timeout_although_no_server_has_answered(proxy, name, pool, monkeypatch, wait):
    monkeypatch.setattr("quorate._engine.hold._LEADER_POLL_MS", 1)
    proxy.intercept = lambda _: (502, None)
    with quorate.Client(proxy.url, timeout=0.05) as client:
        waiting = pool.submit(WAITS[wait], client, name)
        # One timeout has room for fewer attempts.
        until(lambda: len(proxy.requests) > 5 or waiting.done())
        assert not waiting.done()


@pytest.mark.parametrize("answer", [(404, None), problem(429, "overloaded", refusal="too_many_sessions")])
def test_a_wait_outlasts_a_proxy_without_servers_and_a_lack_of_sessions(proxy, name, answer):
    answers = [answer]
    proxy.intercept = lambda request: answers.pop() if answers and request.path == "/v1/sessions" else None
    with patient(quorate.Client, proxy) as client:
        client.counter(name).get()
        WAITS["lock"](client, name)
    assert not answers


@pytest.mark.parametrize("wait", WAITS)
def test_a_lasting_error_or_a_wrong_address_ends_a_wait(proxy, name, wait):
    for answer in [(404, None), *(problem(status, code) for code, status in LASTING.items())]:
        proxy.intercept = lambda _, answer=answer: answer
        with patient(quorate.Client, proxy) as client, pytest.raises(quorate.RefusedError) as raised:
            WAITS[wait](client, name)
        assert raised.value.is_lasting == (raised.value.code in LASTING)


@pytest.mark.parametrize("wait", WAITS)
def test_a_wait_continues_when_the_token_file_changes(proxy, name, pool, token_file, monkeypatch, wait):
    monkeypatch.setattr(credential, "_GRACE", PATIENCE)
    proxy.intercept = accept_only_the_new_token
    with patient(quorate.Client, proxy, token_file=token_file) as client:
        token_file.unlink()
        waiting = pool.submit(WAITS[wait], client, name)
        until(lambda: len(proxy.requests) > 1)
        token_file.write_text("new")
        waiting.result(PATIENCE)


def test_a_single_call_reads_the_token_file_again_and_does_not_wait(proxy, name, token_file, monkeypatch):
    monkeypatch.chdir(token_file.parent)
    proxy.intercept = accept_only_the_new_token
    with patient(quorate.Client, proxy, token_file=token_file.name) as client:
        monkeypatch.chdir("..")
        with pytest.raises(quorate.RefusedError) as raised:
            client.counter(name).add()
        assert not raised.value.is_lasting and len(proxy.requests) == 1
        token_file.write_text("new")
        assert client.counter(name).add() == 1


def test_a_refusal_lasts_when_the_file_has_not_changed_for_10_seconds(monkeypatch):
    def is_lasting(at):
        monkeypatch.setattr(credential, "clock", lambda: at)
        return token.refused(token.token)

    file, token = "a", credential.Credential("a", lambda: file)
    assert [is_lasting(at) for at in (100, 109, 110)] == [False, False, True]
    file = "b"
    assert [is_lasting(at) for at in (111, 112, 122)] == [False, False, True]
    token.accepted()
    assert not is_lasting(200)


def test_a_lasting_error_ends_a_leadership_before_its_next_renewal(proxy, name, monkeypatch):
    monkeypatch.setattr("quorate._engine.hold._WATCH_DELAY", 0)
    proxy.intercept = lambda request: problem(409, "wrong_cluster") if "/held?" in request.path else None
    with (
        patient(quorate.Client, proxy) as client,
        refusal("lock_lost"),
        client.election(name).campaign("a", ttl=3600) as lock,
    ):
        assert lock.wait_lost(PATIENCE) and lock.error.code == "wrong_cluster"


@pytest.mark.parametrize("code", LASTING)
def test_a_lasting_error_of_a_heartbeat_ends_the_job_and_the_worker(proxy, name, token_file, monkeypatch, code):
    def handler(job):
        proxy.intercept = lambda request: problem(LASTING[code], code) if "/renew" in request.path else None
        until(lambda: job.lost)

    monkeypatch.setattr(member, "_HEARTBEAT_MAX", 0.05)
    monkeypatch.setattr(credential, "_GRACE", 0.01)
    with patient(quorate.Client, proxy, token_file=token_file) as client:
        client.queue(name).submit("x")
        with pytest.raises(quorate.RefusedError) as raised:
            client.queue(name).worker(handler, lease=3600).run()
    assert raised.value.code == code and raised.value.is_lasting


def test_a_slow_heartbeat_does_not_delay_the_next(proxy, name, monkeypatch):
    heartbeats, clock = [], member.clock

    def take_long(request):
        if "/renew" in request.path:
            heartbeats.append(request)

    def handler(job):
        proxy.intercept = take_long
        worker._running[1]._heartbeat_soon()
        until(lambda: len(heartbeats) > 5)

    monkeypatch.setattr(member, "_HEARTBEAT_MAX", 1000)
    monkeypatch.setattr(member, "clock", lambda: clock() + 1000 * len(heartbeats))
    with patient(quorate.Client, proxy) as client:
        number = client.queue(name).submit("x", attempts=1)
        worker = client.queue(name).worker(handler, lease=3600, until_empty=True)
        worker.run()
        assert client.queue(name).job(number)["state"] == "done"
