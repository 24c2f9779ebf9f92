"""Ctrl-C, fork, and the end of a client's life."""

import asyncio
import gc
import signal
import threading

from support import claims, python, until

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
        while True:
            values.append(counter.add())
            counter.get()
    except KeyboardInterrupt:
        pass
before = len(values)
values.append(counter.add())
done.set()
other.join()
print(len(set(values)) == len(values), counter.get() <= len(values) + 200)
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


def test_a_program_that_exits_releases_its_locks(quorate_cluster, client, name):
    with python(f"client.lock({name!r}, ttl=3600).acquire(); print('held')", quorate_cluster) as child:
        assert child.communicate(timeout=120)[0] == "held\n"
    until(lambda: claims(client, name) == (0, 0))


def test_a_dropped_client_ends_its_thread(quorate_cluster, name):
    before = set(threading.enumerate())
    client = quorate_cluster.client()
    client.counter(name).add()
    (thread,) = set(threading.enumerate()) - before
    del client
    gc.collect()
    until(lambda: not thread.is_alive())


def test_an_async_client_serves_one_event_loop_after_another(quorate_cluster, name):
    client = quorate_cluster.async_client()
    assert [asyncio.run(client.counter(name).add()) for _ in range(2)] == [1, 2]
    asyncio.run(client.close())
    gc.collect()
