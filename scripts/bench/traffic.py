"""Compares kvstore with Valkey or Redis under the mixed traffic that applications send.

A shared connection has 64 operations in flight, like a client for Node.js, .NET or Java. A pool has
50 connections with one operation each. The load generator is `kvstore-replay`.
"""

from __future__ import annotations

import argparse
import json
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from hashlib import sha1
from pathlib import Path
from random import Random
from statistics import geometric_mean, median

from resp_client import Command, connected, encode
from servers import PEER_PROGRAMS, Server, installed_peers, started
from workloads import RATE_LIMITER, SMALL_VALUE

SHA = sha1(RATE_LIMITER.encode()).hexdigest()
RANDOM = Random(1)


@dataclass(frozen=True)
class Load:
    name: str
    # Each operation is a random one of these templates, which `expand` fills in.
    templates: list[str]
    connections: int = 50
    in_flight: int = 1
    has_slow_run: bool = False


SET = "SET c:{key} " + SMALL_VALUE
CACHE = [SET + " EX 600", *["GET c:{key}"] * 9]
COUNTER = ["MULTI; INCR n:{key}; EXPIRE n:{key} 60; EXEC"]
MGET = "MGET " + " ".join(f"c:{{keys[{index}]}}" for index in range(10))
WINDOW = (
    "MULTI; ZREMRANGEBYRANK w:{window} 0 -60; ZADD w:{window} {time} {time}; ZCARD w:{window}; "
    "EXPIRE w:{window} 60; EXEC"
)
ZINCRBY = "ZINCRBY board 7 p:{key}"
BOARD = [ZINCRBY, "ZREVRANGE board 0 9 WITHSCORES", *["ZREVRANK board p:{key}"] * 8]
LOADS = [
    Load("Shared: 90% GET, 10% SET", CACHE, 1, 64, True),
    Load("Shared: GET and EXPIRE", ["GET c:{key}; EXPIRE c:{key} 600"], 1, 64, True),
    Load("Shared: INCR and EXPIRE in MULTI", COUNTER, 1, 64, True),
    Load(
        "Shared: script and GET", [f"EVALSHA {SHA} 1 n:{{key}} 60000; GET c:{{key}}"], 1, 64, True
    ),
    Load("90% GET, 10% SET", CACHE, has_slow_run=True),
    Load("90% MGET of 10 keys, 10% SET", [SET, *[MGET] * 9]),
    Load("INCR and EXPIRE in MULTI", COUNTER),
    Load("Sliding window in a sorted set", [WINDOW]),
    Load("SADD and LPUSH in MULTI", [f"MULTI; SADD queues a; LPUSH queue {SMALL_VALUE * 3}; EXEC"]),
    Load("Leaderboard, 90% reads", BOARD, has_slow_run=True),
    Load("ZSCORE", ["ZSCORE board p:{key}"]),
    Load("ZINCRBY", [ZINCRBY]),
    Load("SISMEMBER in a set of 100", ["SISMEMBER s:{set} m:{member}"]),
    Load("LRANGE of 100 elements", ["LRANGE list 0 99"]),
    Load("HINCRBY in a hash of 50", ["HINCRBY h:{few} f:{field} 1"]),
    Load("EXPIRE of a 20 KB value", ["EXPIRE large:{few} 600"]),
    Load("PUBLISH", ["PUBLISH news:{channel} " + SMALL_VALUE]),
    Load("SET, one connection", [SET], connections=1),
]


def expand(template: str, keys: int) -> tuple[str, int]:
    """Returns the encoded commands of a random operation, and their number."""
    limits = {"key": keys, "few": keys // 20, "window": 500, "time": 10**12}
    limits |= {"set": 100, "member": 200, "field": 50, "channel": 10}
    numbers = {name: RANDOM.randrange(limit) for name, limit in limits.items()}
    commands = template.format(keys=RANDOM.choices(range(keys), k=10), **numbers).split("; ")
    return b"".join(encode(tuple(text.split())) for text in commands).decode(), len(commands)


def initial_data(keys: int) -> Iterator[Command]:
    yield "SCRIPT", "LOAD", RATE_LIMITER
    yield "RPUSH", "list", *[SMALL_VALUE] * 1000
    for key in range(keys):
        yield "SET", f"c:{key}", SMALL_VALUE
        yield "ZADD", "board", RANDOM.randrange(10**6), f"p:{key}"
    for key in range(100):
        yield "SADD", f"s:{key}", *(f"m:{member}" for member in range(100))
    for key in range(keys // 20):
        yield "HSET", f"h:{key}", *(word for n in range(50) for word in (f"f:{n}", str(n)))
        yield "SET", f"large:{key}", RANDOM.randbytes(10_000).hex()


def rate(server: Server, load: Load, operations: str, arguments: argparse.Namespace) -> float:
    settings = [server.port, load.connections, load.in_flight, arguments.seconds]
    replay = arguments.replay or arguments.binary.resolve().with_name("kvstore-replay")
    command = [replay, *map(str, settings)]
    with server.turn():
        count, seconds = subprocess.check_output(command, input=operations, text=True).split()
    return int(count) / float(seconds)


def measure(servers: list[Server], load: Load, arguments: argparse.Namespace) -> float:
    """Prints a row, and returns the median ratio of the first two servers' rates."""
    templates = RANDOM.choices(load.templates, k=arguments.keys * 3 // 2)
    operations = json.dumps([expand(template, arguments.keys) for template in templates])
    rounds = [
        [rate(server, load, operations, arguments) for server in servers]
        for _ in range(arguments.rounds)
    ]
    rates = " | ".join(f"{median(rates):,.0f}" for rates in zip(*rounds, strict=True))
    ratio = median(rates[0] / rates[1] for rates in rounds)
    print(f"| {load.name} | {rates} | {ratio:.2f} |", flush=True)
    return ratio


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="the kvstore binary")
    parser.add_argument("--replay", type=Path, help="kvstore-replay (default: beside the binary)")
    parser.add_argument("--earlier", type=Path, help="another kvstore binary to compare with")
    parser.add_argument("--keys", type=int, default=20_000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1, help="the length of a round")
    arguments = parser.parse_args()
    peer = installed_peers(["Valkey"]) or installed_peers(["Redis"])
    if not peer:
        raise SystemExit("Install Valkey or Redis to compare with.")
    programs = {"kvstore": str(arguments.binary.resolve())} | peer
    if arguments.earlier:
        programs["earlier"] = str(arguments.earlier.resolve())
    data = list(initial_data(arguments.keys))
    for delay_us in (0, 2000):
        print(f"\nWith {delay_us} µs added to each sync:\n")
        print(f"| Workload | {' | '.join(programs)} | kvstore ÷ {next(iter(peer))} |")
        print("|---" * (len(programs) + 2) + "|")
        with started(programs, sync_delay_us=delay_us) as servers:
            for server in servers:
                with server.turn(), connected(server) as client:
                    if server.name in PEER_PROGRAMS:
                        # Rewriting the log would slow down some rounds and not others.
                        client.call("CONFIG", "SET", "auto-aof-rewrite-percentage", 0)
                    client.pipeline(data)
            loads = [load for load in LOADS if load.has_slow_run or not delay_us]
            ratios = [measure(servers, load, arguments) for load in loads]
        print(f"\nThe geometric mean of the ratios is {geometric_mean(ratios):.2f}.")


if __name__ == "__main__":
    main()
