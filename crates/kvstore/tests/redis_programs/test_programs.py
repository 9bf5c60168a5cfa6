"""Programs from PyPI that keep their data in Redis, unchanged, against the server at REDIS_URL."""

import asyncio
import os
import threading
import time
import unittest

import aiocache
import aiocache.lock
import cachelib
import celery
import django
import flask
import flask_session
import limits
import redis
import redis.cache
from celery.contrib.testing.worker import start_worker
from django.conf import settings
from django.core.cache import caches

URL = os.environ["REDIS_URL"]
PORT = int(URL.rsplit(":", 1)[1])
# The clients give up after 5 s by default, which a loaded machine can take.
TIMEOUT = 60


def url(database):
    return f"{URL}/{database}?socket_timeout={TIMEOUT}&socket_connect_timeout={TIMEOUT}"


settings.configure(
    CACHES={
        "default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": url(1)},
        "django-redis": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": url(2)},
    }
)
django.setup()


class Programs(unittest.TestCase):
    def test_redis_py(self):
        for protocol in (2, 3):
            client = redis.Redis.from_url(url(3), protocol=protocol, client_name="tests")
            client.flushdb()
            self.assertTrue(client.set(b"\xff", b"\0", px=100_500, nx=True))
            self.assertEqual(client.getex(b"\xff", persist=True), b"\0")
            self.assertEqual(client.hset("h", mapping={"a": 1, "b": "é"}), 2)
            self.assertEqual(client.hgetall("h"), {b"a": b"1", b"b": "é".encode()})
            self.assertEqual(client.pipeline().incr("n").expire("n", 100, nx=True).execute(), [1, True])
            self.assertEqual(sorted(client.scan_iter()), [b"h", b"n", b"\xff"])
            self.assertEqual(client.client_info()["name"], "tests")
            self.assertEqual(client.config_get("databases"), {"databases": "16"})
            self.assertEqual(client.info()["loading"], 0)
            self.assertEqual(client.command()["mset"]["step_count"], 2)

    def test_redis_py_client_side_cache(self):
        writer = redis.Redis.from_url(url(3))
        client = redis.Redis.from_url(url(3), protocol=3, cache_config=redis.cache.CacheConfig())

        deadline = time.monotonic() + TIMEOUT
        for value in (b"old", b"new"):
            writer.set("cached", value)
            while client.get("cached") != value:
                self.assertLess(time.monotonic(), deadline, "the cached value stays stale")
            self.assertEqual(client.get_cache().size, 1)

    def test_redis_py_lock_and_watch(self):
        client = redis.Redis.from_url(url(4))

        def add_watched(pipeline):
            number = int(pipeline.get("watched") or 0)
            pipeline.multi()
            pipeline.set("watched", number + 1)

        def work():
            for _ in range(10):
                with client.lock("lock", timeout=300, sleep=0.005) as lock:
                    lock.extend(1)
                    client.set("locked", int(client.get("locked") or 0) + 1)
                client.transaction(add_watched, "watched")

        threads = [threading.Thread(target=work) for _ in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        self.assertEqual(client.mget("locked", "watched", "lock"), [b"40", b"40", None])

    def test_django_and_django_redis(self):
        for cache in (caches["default"], caches["django-redis"]):
            self.assertTrue(cache.add("a", {"x": 1}))
            self.assertFalse(cache.add("a", 2))
            cache.set_many({"n": 1, "b": "text"}, 300)
            self.assertEqual(cache.incr("n", 5), 6)
            self.assertTrue(cache.touch("n", None))
            self.assertEqual(cache.get_many(["a", "n", "none"]), {"a": {"x": 1}, "n": 6})
            self.assertRaises(ValueError, cache.incr, "none")
            self.assertTrue(cache.delete("a"))
        self.assertEqual(caches["django-redis"].delete_pattern("b*"), 1)
        caches["default"].clear()
        self.assertEqual((caches["default"].get("n"), caches["django-redis"].get("n")), (None, 6))

    def test_flask_session(self):
        app = flask.Flask("tests")
        app.config.update(SESSION_TYPE="redis", SESSION_REDIS=redis.Redis.from_url(url(5)))
        flask_session.Session(app)

        @app.get("/")
        def visit():
            flask.session["visits"] = flask.session.get("visits", 0) + 1
            return str(flask.session["visits"])

        browser = app.test_client()
        self.assertEqual([browser.get("/").text for _ in range(3)], ["1", "2", "3"])

    def test_cachelib(self):
        cache = cachelib.RedisCache(host="127.0.0.1", port=PORT, db=6, key_prefix="c:", socket_timeout=TIMEOUT)
        self.assertTrue(cache.add("a", [1]))
        self.assertEqual(cache.set_many({"b": 2, "c": 3}), ["b", "c"])
        self.assertEqual((cache.inc("n"), cache.get_many("a", "b")), (1, [[1], 2]))
        self.assertTrue(cache.clear())
        self.assertFalse(cache.has("a"))

    def test_aiocache(self):
        async def use():
            cache = aiocache.RedisCache(endpoint="127.0.0.1", port=PORT, db=7, timeout=TIMEOUT)
            await cache.multi_set([("a", 1), ("b", 2)], ttl=300)
            async with aiocache.lock.OptimisticLock(cache, "a") as lock:
                await lock.cas(5)
            async with aiocache.lock.RedLock(cache, "guard", lease=300):
                await cache.increment("b")
            found = await cache.multi_get(["a", "b", "guard-lock"])
            await cache.close()
            return found

        self.assertEqual(asyncio.run(use()), [5, 3, None])

    def test_limits(self):
        storage = limits.storage.storage_from_string(url(8))
        for strategy in (limits.strategies.FixedWindowRateLimiter, limits.strategies.SlidingWindowCounterRateLimiter):
            limiter, limit = strategy(storage), limits.parse("3/day")
            self.assertEqual([limiter.hit(limit, strategy.__name__) for _ in range(4)], [True, True, True, False])
            self.assertEqual(limiter.get_window_stats(limit, strategy.__name__).remaining, 0)
        self.assertEqual(storage.reset(), 2)

    def test_celery_results(self):
        app = celery.Celery("tests", broker="memory://", backend=f"{URL}/9")

        @app.task(name="add")
        def add(a, b):
            return a + b

        with start_worker(app, perform_ping_check=False, shutdown_timeout=60):
            result = add.delay(2, 3)
            self.assertEqual(result.get(timeout=60), 5)
            result.forget()
            del result


if __name__ == "__main__":
    unittest.main()
