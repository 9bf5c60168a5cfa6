"""The workloads, and the load generators that send them."""

from __future__ import annotations

import csv
import re
import subprocess
from dataclasses import dataclass
from hashlib import sha1
from math import ceil
from pathlib import Path

from servers import HOST, Server

# redis-benchmark replaces each occurrence with a different random number of 12 digits.
RANDOM = "__rand_int__"
SMALL_VALUE = "x" * 100
LARGE_SET_VALUE = RANDOM * 8
RATE_LIMITER = (
    "local count = redis.call('INCR', KEYS[1]) "
    "if count == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end return count"
)


@dataclass(frozen=True)
class Workload:
    name: str
    command: str
    pipeline: int = 1
    connections: int = 50
    # Rates count keys, so one request can count more than once.
    keys_per_request: int = 1
    # The equivalent in `requests.lua`. If it is set, kvstore is measured over HTTP instead.
    http: str | None = None
    # A command that `fill` runs for every key before the measurement.
    setup: str | None = None


SET = f"SET key:{RANDOM} {SMALL_VALUE}"
HSET = f"HSET key:{RANDOM} field {SMALL_VALUE}"
INCR = f"INCR key:{RANDOM}"
EVALSHA = f"EVALSHA {sha1(RATE_LIMITER.encode()).hexdigest()} 1 key:{RANDOM} 60000"
SMALL = [
    Workload("GET", f"GET key:{RANDOM}", setup=SET),
    Workload("GET, pipeline of 16", f"GET key:{RANDOM}", 16, setup=SET),
    Workload("SET", SET, setup=SET),
    Workload("SET, pipeline of 16", SET, 16, setup=SET),
    Workload("SET EX, pipeline of 16", f"{SET} EX 600", 16, setup=f"{SET} EX 600"),
    Workload("SET NX PX", f"{SET} NX PX 50"),
    Workload("INCR of one key", "INCR counter"),
    Workload("INCR, pipeline of 16", INCR, 16, setup=INCR),
    Workload("HSET", HSET, setup=HSET),
    Workload("HGETALL, pipeline of 16", f"HGETALL key:{RANDOM}", 16, setup=HSET),
    Workload("EXPIRE", f"EXPIRE key:{RANDOM} 600", setup=SET),
    Workload("Rate limiter script", EVALSHA),
]

MSET = "MSET" + f" key:{RANDOM} {LARGE_SET_VALUE}" * 100
LARGE_LOAD = Workload("MSET of 100 keys", MSET, connections=8, keys_per_request=100)
GET_AFTER_LOAD = Workload("GET directly after loading", f"GET key:{RANDOM}")
PIPELINED_GET = Workload("GET, pipeline of 16", f"GET key:{RANDOM}", 16)
LARGE_READS = [
    Workload("GET", f"GET key:{RANDOM}"),
    PIPELINED_GET,
    Workload("MGET of 100 keys", "MGET" + f" key:{RANDOM}" * 100, 1, 8, 100),
    Workload("HTTP GET", f"GET key:{RANDOM}", http="get"),
]
LARGE_WRITES = [
    Workload("SET", f"SET key:{RANDOM} {LARGE_SET_VALUE}"),
    Workload("HTTP batch of 100 keys", MSET, 1, 8, 100, http="batch"),
]


def fill(server: Server, workload: Workload, keys: int) -> None:
    """Stores the keys and the script that a workload expects."""
    if workload.setup:
        commands = (workload.setup.replace(RANDOM, f"{number:012}") for number in range(keys))
        server.cli("--pipe", stdin="\r\n".join(commands) + "\r\n")
    server.cli("SCRIPT", "LOAD", RATE_LIMITER)


def send_commands(server: Server, workload: Workload, keys: int, requests: int) -> float:
    """Returns the requests per second. redis-benchmark fails if any reply is an error."""
    command = ["redis-benchmark", "-h", HOST, "-p", str(server.port), "--csv", "-r", str(keys)]
    command += ["-n", str(requests), "-c", str(workload.connections), "-P", str(workload.pipeline)]
    result = subprocess.run(
        [*command, *workload.command.split()], capture_output=True, text=True, check=False
    )
    if result.returncode != 0:
        raise SystemExit(f"{workload.name} failed on {server.name}:\n{result.stderr}")
    return float(next(csv.DictReader(result.stdout.splitlines()))["rps"])


def send_http(server: Server, workload: Workload, keys: int, seconds: float) -> tuple[float, int]:
    """Returns the requests per second and the number of requests."""
    script = str(Path(__file__).with_name("requests.lua"))
    command = ["wrk", "-t1", f"-c{workload.connections}", f"-d{ceil(seconds)}", "-s", script]
    command += [f"http://{HOST}:{server.http_port}", "--", str(workload.http), str(keys)]
    output = subprocess.check_output(command, text=True)
    result = re.search(r"(\d+) requests in.*Requests/sec: *([\d.]+)", output, re.DOTALL)
    if not result or "Socket errors" in output or "unexpected status" in output:
        raise SystemExit(f"{workload.name} failed on {server.name}:\n{output}")
    return float(result[2]), int(result[1])
