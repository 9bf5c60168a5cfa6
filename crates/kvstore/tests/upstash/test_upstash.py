"""Runs Upstash's Python client against the server in UPSTASH_REDIS_REST_URL."""

import os
import unittest

from upstash_redis import Redis
from upstash_redis.asyncio import Redis as AsyncRedis
from upstash_redis.errors import UpstashError

redis = Redis.from_env()


class Upstash(unittest.IsolatedAsyncioTestCase):
    def test_data_types(self) -> None:
        self.assertTrue(redis.set("py:name", "Zoë", ex=600))
        self.assertEqual(redis.mget("py:name", "py:none"), ["Zoë", None])
        redis.hset("py:hash", values={"state": "OK", "count": 2})
        self.assertEqual(redis.hgetall("py:hash"), {"state": "OK", "count": "2"})
        redis.zadd("py:scores", {"ada": 1.5, "bob": 1})
        top = redis.zrange("py:scores", 0, 0, rev=True, withscores=True)
        self.assertEqual(top, [("ada", 1.5)])
        self.assertEqual(redis.type("py:scores"), "zset")
        self.assertEqual(redis.scan(0, match="py:s*"), (0, ["py:scores"]))

    def test_pipelines_and_transactions(self) -> None:
        for batch in (redis.pipeline(), redis.multi()):
            batch.set("py:count", 1)
            batch.incr("py:count")
            self.assertEqual(batch.exec(), [True, 2])

    def test_errors(self) -> None:
        with self.assertRaisesRegex(UpstashError, "NOSCRIPT"):
            redis.evalsha("0" * 40)
        with self.assertRaisesRegex(UpstashError, "token is unknown"):
            Redis(os.environ["UPSTASH_REDIS_REST_URL"], "wrong").ping()

    async def test_asyncio(self) -> None:
        async with AsyncRedis.from_env() as client:
            self.assertEqual(await client.ping(), "PONG")


if __name__ == "__main__":
    unittest.main()
