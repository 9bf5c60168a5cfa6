"""Compares large collections with small ones for `queues.py`. Each size has its own server."""

from __future__ import annotations

import time
from base64 import b64encode
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from random import Random
from statistics import median

from compare import wait_for_compaction
from postgres_feed import print_header, print_row
from resp_client import Command, connected, encode
from servers import Server, started
from workloads import Workload, send_commands

# The operations use this many positions, which are spread evenly over the collection.
POSITIONS = 500
ELEMENTS_PER_COMMAND = 1000
JOBS_PER_COMMAND = 100
RPOP = Workload("RPOP", "RPOP queue")


@dataclass(frozen=True)
class CollectionType:
    # Returns the commands that add the elements with the given numbers.
    add: Callable[[range], list[Command]]
    # Each operation returns its commands for one position.
    operations: dict[str, Callable[[int], list[Command]]]


def member(number: int) -> str:
    return f"member:{number:012}"


TYPES = {
    "list": CollectionType(
        lambda numbers: [("RPUSH", "c", *map(member, numbers))],
        {
            "LINDEX": lambda n: [("LINDEX", "c", n)],
            "LRANGE of 10": lambda n: [("LRANGE", "c", n, n + 9)],
            "LSET": lambda n: [("LSET", "c", n, member(n + 1)), ("LSET", "c", n, member(n))],
            "LPUSH and LPOP": lambda n: [("LPUSH", "c", member(n)), ("LPOP", "c")],
        },
    ),
    "zset": CollectionType(
        lambda numbers: [("ZADD", "c", *(word for n in numbers for word in (str(n), member(n))))],
        {
            "ZSCORE": lambda n: [("ZSCORE", "c", member(n))],
            "ZRANK": lambda n: [("ZRANK", "c", member(n))],
            "ZRANGEBYSCORE of 10": lambda n: [("ZRANGEBYSCORE", "c", n, n + 9)],
            "ZREM and ZADD": lambda n: [("ZREM", "c", member(n)), ("ZADD", "c", n, member(n))],
        },
    ),
    "set": CollectionType(
        lambda numbers: [("SADD", "c", *map(member, numbers))],
        {
            "SISMEMBER": lambda n: [("SISMEMBER", "c", member(n))],
            "SREM and SADD": lambda n: [("SREM", "c", member(n)), ("SADD", "c", member(n))],
        },
    ),
    "hash": CollectionType(
        lambda numbers: [("HSET", "c", *(word for n in numbers for word in (member(n), "a")))],
        {
            "HGET": lambda n: [("HGET", "c", member(n))],
            "HSET": lambda n: [("HSET", "c", member(n), value) for value in "ba"],
        },
    ),
    "stream": CollectionType(
        lambda numbers: [("XADD", "c", f"{n}-1", "field", member(n)) for n in numbers],
        {
            "XRANGE of 10": lambda n: [("XRANGE", "c", n, "+", "COUNT", 10)],
            "XADD": lambda n: [("XADD", "c", "*", "field", member(n))],
        },
    ),
}


def compare_operations(
    binary: Path, type_name: str, sizes: tuple[int, int], rounds: int, seconds: float
) -> None:
    """Prints the time of each operation on a small and a large collection."""
    collection_type, start = TYPES[type_name], time.monotonic()
    with started({"small": str(binary), "large": str(binary)}) as servers:
        for server, size in zip(servers, sizes, strict=True):
            with server.turn(), connected(server) as client:
                for numbers in chunks(size, ELEMENTS_PER_COMMAND):
                    client.pipeline(collection_type.add(numbers))
            wait_for_compaction(server)
        print(f"\nLoading took {time.monotonic() - start:.0f} s.")
        columns = (f"{size:,} elements, µs" for size in sizes)
        print_header(f"Command on a {type_name}", *columns, "Ratio", "Ratio of CPU time")
        for name, operation in collection_type.operations.items():
            results: list[list[tuple[float, float]]] = [[], []]
            for number in range(rounds):
                for side in alternating(number):
                    positions = range(0, sizes[side], max(sizes[side] // POSITIONS, 1))
                    requests = [encode(command) for n in positions for command in operation(n)]
                    results[side].append(time_requests(servers[side], requests, seconds))
            small, large = (median(micros for micros, _ in side) for side in results)
            small_cpu, large_cpu = (sum(cpu for _, cpu in side) for side in results)
            cpu_ratio = f"{large_cpu / small_cpu:.2f}" if small_cpu else ""
            times = f"{small:,.0f}", f"{large:,.0f}"
            print_row(name, *times, f"{large / small:.2f}", cpu_ratio)


def time_requests(server: Server, requests: list[bytes], seconds: float) -> tuple[float, float]:
    """Sends the requests once to cache their pages, and then repeats them one at a time. Returns
    the elapsed time and the server's CPU time per request, in microseconds."""
    with server.turn(), connected(server) as client:
        client.flush(bytearray().join(requests), len(requests))
        count, start, cpu_before = 0, time.monotonic(), server.cpu_seconds()
        # An even number of requests completes the operations that have two commands.
        while count % 2 or count == 0 or time.monotonic() < start + seconds:
            client.send(requests[count % len(requests)])
            count += 1
        elapsed, cpu_seconds = time.monotonic() - start, server.cpu_seconds() - cpu_before
    return elapsed / count * 1e6, cpu_seconds / count * 1e6


def compare_drains(
    binary: Path, memory_mb: int, small_jobs: int, mib: int, job_bytes: int, rounds: int
) -> None:
    """Drains a large queue in `rounds` parts, and a small queue next to each part."""
    large_jobs = max((mib << 20) // job_bytes // rounds, 1) * rounds
    programs = {"small": str(binary), "large": str(binary)}
    with started(programs, f"--memory-mb={memory_mb}") as servers:
        fill_queue(servers[1], large_jobs, job_bytes)
        counts, seconds = (small_jobs, large_jobs // rounds), [0.0, 0.0]
        for number in range(rounds):
            fill_queue(servers[0], small_jobs, job_bytes)
            for side in alternating(number):
                with servers[side].turn():
                    rate = send_commands(servers[side], RPOP, 1, counts[side])
                seconds[side] += counts[side] / rate
        rates = [count * rounds / total for count, total in zip(counts, seconds, strict=True)]
        memory = f"Peak memory, MiB (budget {memory_mb})", "Without mapped files, MiB"
        print_header("Drained queue", "Jobs per second", "Ratio", *memory)
        for server, jobs, rate in zip(servers, (small_jobs, large_jobs), rates, strict=True):
            with server.turn():
                if (left := server.cli("LLEN", "queue")) != "0":
                    raise SystemExit(f"The {server.name} queue still has {left} jobs.")
            ratio = f"{rate / rates[0]:.2f}" if server is servers[1] else ""
            peak = server.peak_memory_mib()
            name = f"{jobs:,} jobs, {jobs * job_bytes >> 20:,} MiB"
            print_row(name, f"{rate:,.0f}", ratio, str(peak), str(peak - server.mapped_mib()))


def fill_queue(server: Server, jobs: int, job_bytes: int) -> None:
    """Pushes random jobs, which the storage engine's compression cannot remove."""
    noise = Random(jobs)

    def job() -> str:
        return b64encode(noise.randbytes(job_bytes)).decode()[:job_bytes]

    with server.turn(), connected(server) as client:
        batches = chunks(jobs, JOBS_PER_COMMAND)
        client.pipeline(("LPUSH", "queue", *(job() for _ in batch)) for batch in batches)


def chunks(count: int, size: int) -> Iterator[range]:
    return (range(first, min(first + size, count)) for first in range(0, count, size))


def alternating(round_number: int) -> tuple[int, int]:
    """Returns the order of two sides, so that a drift in the machine's speed favors neither."""
    return (1, 0) if round_number % 2 else (0, 1)
