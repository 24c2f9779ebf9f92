"""gevent and eventlet, patched at any time."""

import itertools

import pytest

from support import output

PATCHES = {
    "gevent": "from gevent import Timeout, monkey, sleep, spawn; monkey.patch_all()",
    "gevent-with-threads": "from gevent import Timeout, monkey, sleep, spawn; monkey.patch_all(thread=False)",
    "eventlet": "from eventlet import Timeout, monkey_patch, sleep, spawn; monkey_patch()",
}
CREATE = """
import asyncio, os, sys, quorate
client = quorate.Client(os.environ["QUORATE_SERVERS"].replace("127.0.0.1", "localhost"), timeout=60)
counter = client.counter(NAME)
"""
ORDERS = {
    "patch-first": "{patch}{create}",
    "import-first": "{create}{patch}",
    "call-first": "{create}counter.set(0)\n{patch}",
    "preload": "{create}counter.set(0)\nif os.fork(): sys.exit(os.wait()[1] != 0)\n{patch}",
}
USE = """
def join(greenlet):
    return greenlet.get() if hasattr(greenlet, "get") else greenlet.wait()
def gather(call):
    return list(map(join, [spawn(call) for _ in range(40)]))
watcher = spawn(next, counter.watch())
sleep(0)
assert sorted(gather(counter.add)) == list(range(1, 41)) and gather(counter.get) == [40] * 40
assert join(watcher).value == 1
# Django refuses its database wherever a loop runs.
assert asyncio._get_running_loop() is None
with client.lock(NAME, ttl=3600):
    with Timeout(0.05, False):
        client.lock(NAME, ttl=3600).acquire()
    waiter = spawn(client.lock(NAME, ttl=3600).acquire)
assert join(waiter)
for n in range(20):
    with Timeout(n / 5000, False):
        counter.add()
assert 40 < counter.add() <= 61
"""
FORK = """
watch = counter.watch()
def read():
    try:
        return [event.value for _, event in zip(range(21), watch)]
    except quorate.NotAppliedError:
        return "in the child"
watcher = spawn(read)
before = watch.position
counter.add()
while watch.position == before:
    sleep(0.01)
if (child := os.fork()) == 0:
    for _ in range(20):
        counter.add()
    watcher.join()
    os._exit(0)
# Blocks all greenlets, so only the child could read the parent's stream.
monkey.get_original("os", "waitpid")(child, 0)
assert watcher.get() == list(range(1, 22))
"""
POOL = """
import gevent
lock = client.lock(NAME, ttl=3600)
gevent.get_hub().threadpool.apply(lock.acquire)
lock.release()
assert lock.acquire()
client.close()
"""


@pytest.mark.parametrize(
    ("patch", "order"), [*itertools.product(["gevent", "eventlet"], ORDERS), ("gevent-with-threads", "patch-first")]
)
def test_greenlets_share_a_client(secured, name, patch, order):
    start = ORDERS[order].format(patch=PATCHES[patch], create=CREATE)
    printed = output(f"NAME = {name!r}\n{start}{USE}", secured)
    # `threading` itself prints a KeyError at the end of any thread that is older than the patch.
    assert ("/quorate/" if order == "call-first" else "Traceback") not in printed


@pytest.mark.parametrize("code", [FORK, POOL], ids=["fork", "pool"])
def test_gevent_works_across_a_fork_and_with_real_threads(quorate_cluster, name, code):
    assert output(f"NAME = {name!r}\n{PATCHES['gevent']}{CREATE}{code}", quorate_cluster) == ""
