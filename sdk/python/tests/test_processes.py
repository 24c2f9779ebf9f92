"""Ctrl-C, fork, and the end of a client's life."""

import asyncio
import gc
import signal
import threading

import pytest

from support import claims, output, python, until

STORM = """
import random, threading
counter, done, values = client.counter(NAME), threading.Event(), []
def work():
    while not done.is_set():
        values.append(counter.add())
counter.get()
other = threading.Thread(target=work)
other.start()
signal.signal(signal.SIGALRM, signal.default_int_handler)
random.seed(1)
for _ in range(200):
    try:
        signal.setitimer(signal.ITIMER_REAL, random.uniform(0.00001, 0.002))
        # Bounded, because Python drops an interrupt that arrives in a finalizer.
        for _ in range(20):
            values.append(counter.add())
            counter.get()
        signal.setitimer(signal.ITIMER_REAL, 0)
    except KeyboardInterrupt:
        pass
values.append(counter.add())
done.set()
other.join()
print(len(set(values)) == len(values), counter.get() <= len(values) + 200)
"""

IMPORTS = """
before = set(sys.modules)
client = quorate.Client(os.environ["QUORATE_SERVERS"].replace("127.0.0.1", "localhost"), timeout=60)
watch = client.counter(NAME).watch()
with client.lock(NAME, ttl=60) as lock:
    lock.client.counter(NAME).add()
    next(watch)
client.close()
print(sorted(set(sys.modules) - before))
"""

FORK = """
counter = client.counter(NAME)
watch = counter.watch()
with client.lock(NAME, ttl=60) as lock:
    counter.add()
    next(watch)
    if os.fork() == 0:
        print(lock.lost, [counter.add() for _ in range(3)])
        sys.exit()
    os.wait()
    print(lock.lost, lock.client.counter(NAME).add(), [next(watch).value for _ in range(4)])
"""

LATE = """
import atexit, os, threading
def use():
    counter = client.counter(NAME)
    with counter.watch() as watch, client.lock(NAME, ttl=3600):
        print(counter.add() == next(watch).value)
def refuse(_):
    raise RuntimeError("can't create new thread at interpreter shutdown")
def outlive():
    threading.main_thread().join()
    if LACKS_THREADS:
        threading.Thread.start = refuse
    use()
atexit.register(use)
import logging, quorate
logging.disable()
atexit.register(use)
client = quorate.Client(os.environ["QUORATE_SERVERS"].replace("127.0.0.1", "localhost"), timeout=60)
threading.Thread(target=outlive).start()
"""

HANDLERS = """
import random
counter, values = client.counter(NAME), []
values.append(counter.add())
signal.signal(signal.SIGALRM, lambda *_: values.append(counter.add()))
for n in range(100):
    signal.setitimer(signal.ITIMER_REAL, random.uniform(0.00001, 0.0005))
    values.append(counter.add())
    while len(values) < 2 * n + 3:
        counter.get()
print(sorted(values) == list(range(1, 202)))
def late(*_):
    raise TimeoutError("timed out")
for handler in (late, lambda *_: client.close()):
    signal.signal(signal.SIGALRM, handler)
    try:
        signal.setitimer(signal.ITIMER_REAL, 0.05)
        client.election(NAME).next_leader()
    except Exception as error:
        print(type(error).__name__)
"""


@pytest.mark.parametrize("lacks_threads", [False, True])
def test_calls_work_after_the_main_thread_and_in_exit_handlers(quorate_cluster, name, lacks_threads):
    assert output(f"NAME, LACKS_THREADS = {name!r}, {lacks_threads}{LATE}", quorate_cluster) == "True\n" * 3


def test_a_signal_handler_may_call_raise_or_close_in_the_middle_of_a_call(quorate_cluster, name):
    with python(f"NAME = {name!r}{HANDLERS}", quorate_cluster) as child:
        assert child.communicate(timeout=120)[0] == "True\nTimeoutError\nNotAppliedError\n"


def test_the_end_of_an_event_loop_releases_its_locks(quorate_cluster, client, name):
    other = quorate_cluster.async_client()
    asyncio.run(other.lock(name, ttl=3600).acquire())
    until(lambda: claims(client, name) == (0, 0))


def test_interrupts_at_any_moment_wedge_nothing(quorate_cluster, name):
    with python(f"NAME = {name!r}{STORM}", quorate_cluster) as child:
        assert child.communicate(timeout=120)[0] == "True True\n"


def test_ctrl_c_leaves_the_queue_of_a_lock(quorate_cluster, client, name):
    code = f"try: client.lock({name!r}, ttl=3600).acquire()\nexcept KeyboardInterrupt: print('ended'); input()"
    with client.lock(name, ttl=60), python(code, quorate_cluster) as child:
        until(lambda: claims(client, name) == (1, 1))
        child.send_signal(signal.SIGINT)
        assert child.stdout.readline() == "ended\n"
        until(lambda: claims(client, name) == (1, 0))


def test_a_forked_child_has_its_own_session_and_leaves_the_parent_alone(quorate_cluster, name):
    with python(f"NAME = {name!r}{FORK}", quorate_cluster) as child:
        assert child.communicate(timeout=120)[0] == "True [2, 3, 4]\nFalse 5 [2, 3, 4, 5]\n"


def test_the_clients_thread_imports_nothing_that_a_fork_could_interrupt(quorate_cluster, name):
    with python(f"NAME = {name!r}{IMPORTS}", quorate_cluster) as child:
        assert child.communicate(timeout=120)[0] == "[]\n"


def test_close_with_an_open_watch_is_silent(quorate_cluster, name):
    code = f"sys.stderr = sys.stdout; c = client.counter({name!r}); w = c.watch(); c.add(); next(w); client.close()"
    with python(code, quorate_cluster) as child:
        assert child.communicate(timeout=120)[0] == ""


def test_a_program_that_exits_releases_its_locks(quorate_cluster, client, name):
    with python(f"client.lock({name!r}, ttl=3600).acquire(); print('held')", quorate_cluster) as child:
        assert child.communicate(timeout=120)[0] == "held\n"
    until(lambda: claims(client, name) == (0, 0))


def test_a_dropped_client_ends_its_threads(quorate_cluster, name):
    before = set(threading.enumerate())
    client = quorate_cluster.client()
    client.counter(name).add()
    threads = set(threading.enumerate()) - before
    del client
    gc.collect()
    until(lambda: not any(thread.is_alive() for thread in threads))


def test_an_async_client_serves_one_event_loop_after_another(quorate_cluster, name):
    client = quorate_cluster.async_client()
    assert [asyncio.run(client.counter(name).add()) for _ in range(2)] == [1, 2]
    asyncio.run(client.close())
    gc.collect()
