"""Has each library remove its keys, beside another key: clear.py PORT KEYS

Prints how long each one takes.
"""

import subprocess
import sys
import time
import uuid
from collections.abc import Callable

import cachelib
import django.conf
import limits.storage
import redis
from django.core.cache import caches

PORT, KEYS = map(int, sys.argv[1:])
# The test that starts this program limits the time.
URL = f"redis://127.0.0.1:{PORT}/0?socket_timeout=3600"
SCAN_AND_DELETE = """
local cursor = '0'
repeat
  local page = redis.call('SCAN', cursor, 'MATCH', ARGV[1], 'COUNT', 1000)
  for _, key in ipairs(page[2]) do redis.call('UNLINK', key) end
  cursor = page[1]
until cursor == '0'
"""

django.conf.settings.configure(
    CACHES={
        "default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": URL},
        "django-redis": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": URL},
    }
)
client = redis.Redis.from_url(URL)
names = [f"/api/v1/accounts/{uuid.uuid4()}/orders" for _ in range(KEYS)]


def check(what: str, prefix: str, clear: Callable[[], object], *, flushes: bool = False) -> None:
    client.set("other", "stays")
    for start in range(0, KEYS, 1000):
        pipeline = client.pipeline(transaction=False)
        for name in names[start : start + 1000]:
            pipeline.set(prefix + name, '{"cookie":{"path":"/"},"user":"ada"}', ex=3600)
        pipeline.execute()
    begun = time.monotonic()
    clear()
    print(f"{what}: {KEYS} keys in {time.monotonic() - begun:.1f} s", flush=True)
    assert client.keys() == ([] if flushes else [b"other"]), what


check("cachelib", "cache:", cachelib.RedisCache(client, key_prefix="cache:").clear)
check("limits", "LIMITS:LIMITER", limits.storage.RedisStorage(URL).reset)
check("connect-redis", "sess:", lambda: subprocess.run(["node", "clear.js", *sys.argv[1:]], check=True))
check("django-redis, delete_pattern", ":1:", lambda: caches["django-redis"].delete_pattern("/api/*"))
check("django-redis, clear", ":1:", caches["django-redis"].clear, flushes=True)
check("Django, delete_many", ":1:", lambda: caches["default"].delete_many(names))
check("a script with SCAN", "page:", lambda: client.eval(SCAN_AND_DELETE, 0, "page:*"))
