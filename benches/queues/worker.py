"""The Python programs of scripts/soak/queues.sh.

Usage: worker.py threads|asyncio SERVERS, worker.py celery PORT POOL, or worker.py fill-celery PORT COUNT
"""

import asyncio
import json
import sys
import uuid

import quorate
from celery import Celery
from redis import Redis

THREADS = 64
TASKS = 256
CHUNK = 1_000


def nothing() -> None:
    pass


def celery(port: str) -> Celery:
    app = Celery("bench", broker=f"redis://127.0.0.1:{port}")
    # As in Quorate, a job survives the death of its worker. Unlike there, no result is stored.
    app.conf.update(task_acks_late=True, task_ignore_result=True, worker_prefetch_multiplier=THREADS)
    app.task(name="empty")(nothing)
    return app


def fill_celery(port: str, count: int) -> None:
    """Copies one real message, because Celery sends each in a request of its own."""
    celery(port).send_task("empty")
    redis = Redis(port=int(port))
    message = str(redis.execute_command("LINDEX", "celery", 0), "utf-8")
    properties = json.loads(message)["properties"]

    def copy() -> str:
        with_new_id = message.replace(properties["correlation_id"], str(uuid.uuid4()))
        return with_new_id.replace(properties["delivery_tag"], str(uuid.uuid4()))

    for done in range(1, count, CHUNK):
        redis.lpush("celery", *(copy() for _ in range(min(CHUNK, count - done))))


async def empty(_: quorate.Job) -> None:
    pass


def main(program: str, address: str, argument: str = "") -> None:
    if program == "threads":
        quorate.Client(address).queue("bench").worker(lambda _: None, concurrency=THREADS).run()
    elif program == "asyncio":
        asyncio.run(quorate.AsyncClient(address).queue("bench").worker(empty, concurrency=TASKS).run())
    elif program == "celery":
        threads = [f"--concurrency={THREADS}"] if argument == "threads" else ["--concurrency=1"]
        quiet = ["--without-gossip", "--without-mingle", "--without-heartbeat", "--loglevel=error"]
        celery(address).worker_main(["worker", f"--pool={argument}", *threads, *quiet])
    else:
        fill_celery(address, int(argument))


if __name__ == "__main__":
    main(*sys.argv[1:])
