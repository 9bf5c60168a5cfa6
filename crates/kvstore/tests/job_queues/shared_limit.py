"""The fixed window of limits and rate-limit-redis count hits in one key through every node in REDIS_URLS."""

import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

from limits import parse, storage, strategies
from redis import Redis

from harness import DEADLINE, PATIENT_URL, expect

URLS = os.environ["REDIS_URLS"].split() * 2
HITS_PER_CLIENT = 50
# Each URL gets one client of each library, so half of all hits are allowed.
limit = parse(f"{len(URLS) * HITS_PER_CLIENT}/hour")
key = f"LIMITS:{limit.key_for('everyone')}"


def allowed_hits(url):
    limiter = strategies.FixedWindowRateLimiter(storage.storage_from_string(url, socket_timeout=DEADLINE))
    return sum(limiter.hit(limit, "everyone") for _ in range(HITS_PER_CLIENT))


command = ["node", "shared_limit.mjs", key, str(limit.amount), str(HITS_PER_CLIENT), *URLS]
with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as node, ThreadPoolExecutor(len(URLS)) as pool:
    expect(node.stdout.readline(), "connected\n")
    allowed = sum(pool.map(allowed_hits, URLS)) + int(node.stdout.readline())
expect((node.returncode, allowed), (0, limit.amount))
expect(int(Redis.from_url(PATIENT_URL).get(key)), 2 * limit.amount)
