"""Uses Python libraries as their manuals say. REDIS_PORT names the port of a server without keys.

These tests also pass against Redis.
"""

import os
import time
import unittest
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import django.conf
import flask
import flask_session
import limits
import redis
from django.contrib.sessions.backends.base import CreateError
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import cache
from redis.exceptions import LockNotOwnedError

PORT = int(os.environ["REDIS_PORT"])
URL = f"redis://127.0.0.1:{PORT}"
# Longer than any test, in seconds.
HOUR = 3600

django.conf.settings.configure(
    SECRET_KEY="test",
    CACHES={"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": f"{URL}/1"}},
)


def wait_until(condition: Callable[[], bool]) -> None:
    """The test that starts this program limits the time."""
    while not condition():
        time.sleep(0.02)


class RedisPy(unittest.TestCase):
    protocol = 3

    def setUp(self) -> None:
        self.client = redis.Redis.from_url(URL, protocol=self.protocol)
        self.addCleanup(self.client.close)
        self.key = self.id()

    def test_a_lock_has_one_holder(self) -> None:
        first, second = (self.client.lock(self.key, timeout=HOUR) for _ in range(2))
        self.assertTrue(first.acquire())
        self.assertFalse(second.acquire(blocking=False))
        first.extend(HOUR)
        self.assertGreater(self.client.ttl(self.key), HOUR)
        first.reacquire()
        self.assertLessEqual(self.client.ttl(self.key), HOUR)
        first.release()
        with second:
            self.assertEqual((first.owned(), second.owned()), (False, True))
        self.assertFalse(first.locked())

    def test_an_expired_lock_goes_to_the_next_holder(self) -> None:
        late = self.client.lock(self.key, timeout=0.1)
        self.assertTrue(late.acquire())
        with self.client.lock(self.key, timeout=HOUR, sleep=0.02):
            self.assertRaises(LockNotOwnedError, late.release)

    def test_a_pipeline_counts_and_sets_a_ttl(self) -> None:
        self.assertEqual(self.client.pipeline().incr(self.key).pexpire(self.key, 100).execute(), [1, True])
        wait_until(lambda: self.client.get(self.key) is None)

    def test_a_pipeline_loads_its_script(self) -> None:
        add = self.client.register_script(f"return redis.call('INCRBY', KEYS[1], {self.protocol})")
        pipeline = self.client.pipeline().set(self.key, 40)
        add(keys=[self.key], client=pipeline)
        self.assertEqual(pipeline.execute(), [True, 40 + self.protocol])

    def test_watch_loses_no_update(self) -> None:
        def add(pipeline: redis.client.Pipeline) -> None:
            count = int(pipeline.get(self.key) or 0)
            pipeline.multi()
            pipeline.set(self.key, count + 1)

        with ThreadPoolExecutor(4) as threads:
            list(threads.map(lambda _: self.client.transaction(add, self.key), range(12)))
        self.assertEqual(self.client.get(self.key), b"12")


class RedisPyWithResp2(RedisPy):
    protocol = 2


class Limits(unittest.TestCase):
    def check(self, strategy: type[limits.strategies.RateLimiter]) -> None:
        storage = limits.storage.storage_from_string(URL)
        limiter, limit = strategy(storage), limits.parse("5/day")
        with ThreadPoolExecutor(4) as threads:
            self.assertEqual(sum(threads.map(lambda _: limiter.hit(limit, "ada"), range(12))), 5)
        stats = limiter.get_window_stats(limit, "ada")
        self.assertEqual(stats.remaining, 0)
        self.assertGreater(stats.reset_time, time.time() + HOUR)
        limiter.clear(limit, "ada")
        self.assertTrue(limiter.hit(limit, "ada", cost=5))
        # This script finds its keys with KEYS.
        self.assertEqual(storage.reset(), 1)

        brief = limits.parse("1/second")
        wait_until(lambda: not limiter.hit(brief, "bob"))
        wait_until(lambda: limiter.hit(brief, "bob"))
        storage.reset()

    def test_fixed_window(self) -> None:
        self.check(limits.strategies.FixedWindowRateLimiter)

    def test_sliding_window(self) -> None:
        self.check(limits.strategies.SlidingWindowCounterRateLimiter)


class Django(unittest.TestCase):
    def test_the_cache_stores_pickles_and_numbers(self) -> None:
        page = {"body": bytes(range(256)) * 2000}
        cache.set("page", page)
        self.assertEqual(cache.get("page"), page)
        self.assertEqual((cache.add("page", 1), cache.add("visits", 1)), (False, True))
        self.assertEqual(cache.incr("visits", 41), 42)
        cache.set_many({"a": 1, "b": [2]}, timeout=HOUR)
        self.assertEqual(cache.get_many(["a", "b", "c"]), {"a": 1, "b": [2]})
        cache.delete_many(["a", "c"])
        self.assertEqual((cache.has_key("a"), cache.touch("b", None)), (False, True))
        self.assertTrue(cache.touch("b", 0))
        self.assertIsNone(cache.get("b"))

    def test_clear_empties_only_the_database_of_the_cache(self) -> None:
        with redis.Redis.from_url(URL) as other:
            other.set("kept", 1)
            cache.set("page", "old")
            cache.clear()
            self.assertTrue(cache.add("page", "new"))
            self.assertEqual((cache.get("page"), other.get("kept")), ("new", b"1"))

    def test_a_session_lasts_until_the_logout(self) -> None:
        session = SessionStore()
        session["user"] = "ada"
        session.save()
        self.assertRaises(CreateError, session.save, must_create=True)
        anonymous = session.session_key
        session.cycle_key()
        key = session.session_key
        self.assertEqual((SessionStore(anonymous).get("user"), SessionStore(key).get("user")), (None, "ada"))
        session.flush()
        self.assertFalse(session.exists(key))


class FlaskSession(unittest.TestCase):
    def test_a_session_lasts_until_the_logout(self) -> None:
        app, client = flask.Flask(__name__), redis.Redis.from_url(URL)
        self.addCleanup(client.close)
        app.config.update(SESSION_TYPE="redis", SESSION_REDIS=client)
        flask_session.Session(app)

        @app.get("/visit")
        def visit() -> str:
            flask.session["visits"] = flask.session.get("visits", 0) + 1
            return str(flask.session["visits"])

        @app.get("/logout")
        def logout() -> str:
            flask.session.clear()
            return ""

        browser = app.test_client()
        self.assertEqual([browser.get("/visit").text for _ in range(2)], ["1", "2"])
        [key] = client.scan_iter("session:*")
        self.assertAlmostEqual(client.ttl(key), app.permanent_session_lifetime.total_seconds(), delta=HOUR)
        browser.get("/logout")
        self.assertFalse(client.exists(key))


if __name__ == "__main__":
    unittest.main()
