"""Forks during calls into OpenSSL. A TLS context of the test shows when those calls run."""

import pytest

from support import output

PATCHES = {
    "threads": "",
    "gevent": "from gevent import monkey; monkey.patch_all()",
    "eventlet": "import eventlet; eventlet.monkey_patch()",
}
START = """
import os, signal
from _queue import SimpleQueue
from _thread import start_new_thread
# The waitpid of gevent hangs if the first child ends before gevent watches it.
from os import waitpid
from time import sleep
{patch}
# These run after the hook of the client, because they are registered before it.
late_hooks = []
os.register_at_fork(before=lambda: [hook() for hook in late_hooks])
import quorate, ssl
from quorate._runtime import forks
forks._PATIENCE = 3600
inside, entered, done = [], SimpleQueue(), SimpleQueue()
def call_with(method, action):
    actions = [action]
    def observed(*args):
        if actions:
            inside.append(method)
            entered.put(None)
            actions.pop()()
            inside.pop()
        return getattr(ssl.SSLObject, method)(*args)
    context = ssl.create_default_context(cafile=os.environ["QUORATE_CA"])
    context.check_hostname = False
    context.sslobject_class = type("Observed", (ssl.SSLObject,), {{method: observed}})
    with quorate.Client(ca=context, timeout=60) as client:
        client.counter("forks").get()
    done.put(None)
def calls_at_fork():
    if (child := os.fork()) == 0:
        os._exit(len(inside))
    return os.waitstatus_to_exitcode(waitpid(child, 0)[1])
"""
CALL_FIRST = """
forking = SimpleQueue()
os.register_at_fork(before=lambda: forking.put(None))
for method in ("do_handshake", "write", "read"):
    start_new_thread(call_with, (method, lambda: (forking.get(), sleep(0.1))))
    entered.get()
    assert calls_at_fork() == 0, method
    done.get()
"""
FORK_FIRST = """
def call_during_fork():
    start_new_thread(forks.between_forks, (lambda: (inside.append("call"), done.put(None)),))
    sleep(0.1)
late_hooks.append(call_during_fork)
assert calls_at_fork() == 0
done.get()
"""
SAME_THREAD = """
late_hooks.append(lambda: forks.between_forks(done.put, None))
signal.signal(signal.SIGUSR1, lambda *_: calls_at_fork())
forks.between_forks(signal.raise_signal, signal.SIGUSR1)
done.get()
"""
STUCK = """
forks._PATIENCE = 0.05
forked = SimpleQueue()
start_new_thread(call_with, ("read", forked.get))
entered.get()
late_hooks.append(lambda: (forked.put(None), done.get()))
calls_at_fork()
"""


@pytest.mark.parametrize("patch", PATCHES)
def test_a_fork_waits_for_the_tls_call_of_another_thread(secured, patch):
    output(START.format(patch=PATCHES[patch]) + CALL_FIRST, secured)


def test_no_tls_call_begins_during_a_fork(secured):
    output(START.format(patch="") + FORK_FIRST, secured)


@pytest.mark.parametrize("code", [SAME_THREAD, STUCK], ids=["signal-handler", "stuck"])
def test_a_fork_and_a_tls_call_do_not_deadlock(secured, code):
    output(START.format(patch="") + code, secured)


def test_a_pause_ends_although_its_time_passes_before_it_begins(secured):
    code = """
from quorate._runtime import forks
forks._POLL = 1e-9
for _ in range(20_000):
    forks._pause()
"""
    output(code, secured)


def test_a_pause_ends_although_a_signal_handler_outlasts_it(secured):
    code = """
import signal, time
from quorate._runtime import forks
forks._POLL = 0.2
signal.signal(signal.SIGALRM, lambda *_: time.sleep(0.3))
signal.setitimer(signal.ITIMER_REAL, 0.1)
forks._pause()
"""
    output(code, secured)
