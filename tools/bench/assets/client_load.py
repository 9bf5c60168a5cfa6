"""Prints the calls per second for each input line of the form `LIBRARY METHOD CALLERS SECONDS`.

Usage: client_load.py threads|asyncio HTTP_PORT REDIS_PORT
"""

import asyncio
import random
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import aiohttp
import redis
import redis.asyncio
import urllib3
from kvstore_client import AsyncKvStore, KvStore

IS_ASYNC = sys.argv[1] == "asyncio"
URL = f"http://127.0.0.1:{sys.argv[2]}"
REDIS_URL = f"redis://127.0.0.1:{sys.argv[3]}"
KEYS = [f"k{number}" for number in range(1000)]
VALUE = "v" * 100

Call = Callable[[str], Any]


def calls_of(session: aiohttp.ClientSession) -> dict[str, dict[str, Call]]:
    kv = AsyncKvStore(URL) if IS_ASYNC else KvStore(URL)
    peer = redis.asyncio.Redis.from_url(REDIS_URL) if IS_ASYNC else redis.Redis.from_url(REDIS_URL)
    pool = urllib3.PoolManager(maxsize=32)

    def with_urllib3(method: str, key: str, body: object) -> Any:
        return pool.request(method, f"{URL}/kv-store/v1/kv/{key}/", json=body).json()["value"]

    async def with_aiohttp(method: str, key: str, body: object) -> Any:
        async with session.request(method, f"{URL}/kv-store/v1/kv/{key}/", json=body) as response:
            return (await response.json())["value"]

    plain = with_aiohttp if IS_ASYNC else with_urllib3
    return {
        "ours": {"get": kv.get, "put": lambda key: kv.put(key, VALUE)},
        "plain": {
            "get": lambda key: plain("GET", key, None),
            "put": lambda key: plain("PUT", key, {"value": VALUE}),
        },
        "redis": {"get": peer.get, "put": lambda key: peer.set(key, VALUE)},
    }


def count_calls(call: Call, end: float) -> int:
    count = 0
    while not count or time.monotonic() < end:
        assert call(random.choice(KEYS))
        count += 1
    return count


async def count_async_calls(call: Call, end: float) -> int:
    count = 0
    while not count or time.monotonic() < end:
        assert await call(random.choice(KEYS))
        count += 1
    return count


async def rate_of(call: Call, callers: int, seconds: float) -> float:
    start = time.monotonic()
    ends = [start + seconds] * callers
    if IS_ASYNC:
        count = sum(await asyncio.gather(*(count_async_calls(call, end) for end in ends)))
    else:
        with ThreadPoolExecutor(callers) as threads:
            count = sum(threads.map(lambda end: count_calls(call, end), ends))
    return count / (time.monotonic() - start)


async def main() -> None:
    # Each server is paused until its first round.
    fills: dict[str, Callable[[], object]] = {
        "ours": lambda: KvStore(URL).put_many(dict.fromkeys(KEYS, VALUE)),
        "redis": lambda: redis.Redis.from_url(REDIS_URL).mset(dict.fromkeys(KEYS, VALUE)),
    }
    async with aiohttp.ClientSession() as session:
        calls = calls_of(session)
        for library, method, callers, seconds in map(str.split, sys.stdin):
            if library in fills:
                fills.pop(library)()
            print(await rate_of(calls[library][method], int(callers), float(seconds)), flush=True)


asyncio.run(main())
