"""Counts with redis-py, which finds the primary through Sentinel. Takes the ports of all servers.

Prints each count, and ends when stdin is closed.
"""

import select
import sys
import time
from collections.abc import Callable
from typing import TypeVar

import redis

T = TypeVar("T")


def primary(ports: list[int]) -> redis.Redis:
    return redis.Sentinel([("127.0.0.1", port) for port in ports]).master_for("mymaster")


def retry(request: Callable[[], T]) -> T:
    """Repeats a request after the errors that a failover may cause."""
    while True:
        try:
            return request()
        except (redis.ConnectionError, redis.TimeoutError, redis.exceptions.MasterDownError):
            pass
        except redis.ResponseError as error:
            if not str(error).startswith("UNKNOWN"):
                raise
        time.sleep(0.02)


def goes_on() -> bool:
    """Pauses briefly, and returns whether stdin is still open."""
    return not select.select([0], [], [], 0.02)[0]


if __name__ == "__main__":
    client = primary([int(port) for port in sys.argv[1:]])
    while goes_on():
        print(retry(lambda: client.incr("redis-py")), flush=True)
