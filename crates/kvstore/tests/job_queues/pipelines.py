"""Sends pipelines of unique pushes with redis-py's default retries, until it is killed."""

import itertools
import os
import time
from urllib.parse import urlsplit

from redis import Redis, RedisError

from harness import URL

PUSHES = 300


def record(file):
    with open(file, "a") as lines:
        lines.write(f"{PUSHES}\n")


def main():
    address = urlsplit(URL)
    # A client from `Redis.from_url` would not retry.
    redis = Redis(address.hostname, address.port)
    for number in itertools.count():
        pipeline = redis.pipeline(transaction=False)
        for push in range(PUSHES):
            pipeline.lpush("pushed", f"#{os.getpid()}-{number}-{push}#".ljust(500, "x"))
        try:
            pipeline.execute()
            record("pipelines")
        except RedisError:
            record("errors")
            time.sleep(0.1)


if __name__ == "__main__":
    main()
