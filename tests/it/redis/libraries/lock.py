"""16 processes count under redis-py's Lock. Takes the ports of all servers.

Prints each count, and ends when stdin is closed. Fails if the lock has two holders, if a holder
loses it, or if an update is lost. The processes check that in memory that they share.
"""

import multiprocessing
import multiprocessing.connection
import sys
import uuid
from contextlib import suppress

import redis
from redis.exceptions import LockNotOwnedError
from sentinel import goes_on, primary, retry

PROCESSES = 16
# In seconds. It outlasts every failover, so no holder may lose the lock.
TTL = 600

context = multiprocessing.get_context("fork")
inside = context.Lock()
updates = context.RawValue("q")


def count_once(client: redis.Redis) -> None:
    lock, token = client.lock("lock", timeout=TTL, blocking_timeout=0.5), uuid.uuid4().hex
    if retry(lambda: lock.acquire(token=token)):
        assert inside.acquire(block=False), "the lock has two holders"
        count = int(retry(lambda: client.get("count")) or 0)
        assert count == updates.value, f"the count is {count} after {updates.value} updates"
        retry(lambda: client.set("count", count + 1))
        updates.value += 1
        assert retry(lock.owned), "the holder has lost the lock"
        print(updates.value, flush=True)
        inside.release()
    # Also after a refusal: if a reply is lost, redis-py sends SET NX again, and finds its own lock.
    with suppress(LockNotOwnedError):
        retry(lambda: lock.do_release(token))


def work(ports: list[int], number: int) -> None:
    # Every second process stays with one server, so followers forward commands too.
    client = primary(ports) if number % 2 else redis.Redis("127.0.0.1", ports[number % len(ports)])
    while goes_on():
        count_once(client)


def main() -> None:
    ports = [int(port) for port in sys.argv[1:]]
    workers = [context.Process(target=work, args=(ports, number), daemon=True) for number in range(PROCESSES)]
    for worker in workers:
        worker.start()
    running = {worker.sentinel: worker for worker in workers}
    while running:
        for ended in multiprocessing.connection.wait(running):
            worker = running.pop(ended)
            worker.join()
            if worker.exitcode != 0:
                sys.exit(f"{worker.name} has failed")


if __name__ == "__main__":
    main()
