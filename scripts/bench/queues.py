"""Measures collections and job queues. Every server syncs its writes, and stores its data under
$TMPDIR.

These rows compare the throughput with that of one Redis server with `appendfsync always`. The
rounds alternate, and each round gets new servers.

lpush-1, lpush  LPUSH of 100 bytes to one list, with 1 and with 50 connections.
zadd            ZADD of new members with random scores, to a set that starts with --members.
scripts         Jobs per second of a script that imitates BullMQ's commands, with 50 connections.
bullmq          Jobs per second of the real BullMQ, with a queue and a worker in one process.
cluster-*       The same workloads on three nodes, which share the 50 connections.
postgres-*      The same workloads on one PostgreSQL node.

These rows compare kvstore with itself.

large-*         The time of single commands on --large elements, relative to --small elements. The
                commands repeat at 500 positions, so their pages are cached. large-set, large-hash
                and large-stream run only if you select them, because loading takes minutes.
drain           The rate of RPOP with 50 connections on a queue of --drain-mb, relative to a queue
                of --small jobs. Both servers have a memory budget of --memory-mb.
"""

from __future__ import annotations

import argparse
import signal
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from statistics import median

import queue_rates
import queue_sizes
from postgres_feed import print_header, print_row
from postgres_servers import started_nodes, started_postgres
from queue_rates import BULLMQ, LPUSH, SCRIPTS, ZADD, Load, Measurement
from servers import Server, installed_peers

Deployment = Callable[[], AbstractContextManager[list[Server]]]


@dataclass(frozen=True)
class RateRow:
    title: str
    load: Load
    deployment: str = "single"


RATE_ROWS = {
    "lpush-1": RateRow("LPUSH, 1 connection", replace(LPUSH, connections=1)),
    "lpush": RateRow("LPUSH, 50 connections", LPUSH),
    "zadd": RateRow("Random ZADD, 50 connections", ZADD),
    "scripts": RateRow("BullMQ-sized scripts, jobs", SCRIPTS),
    "bullmq": RateRow("BullMQ, jobs", BULLMQ),
    "cluster-lpush": RateRow("Three nodes, LPUSH", LPUSH, "cluster"),
    "cluster-scripts": RateRow("Three nodes, BullMQ-sized scripts, jobs", SCRIPTS, "cluster"),
    "postgres-lpush": RateRow("PostgreSQL, LPUSH", LPUSH, "postgres"),
    "postgres-scripts": RateRow("PostgreSQL, BullMQ-sized scripts, jobs", SCRIPTS, "postgres"),
}
ROWS = [*RATE_ROWS, *(f"large-{name}" for name in queue_sizes.TYPES), "drain"]
DEFAULT_ROWS = [*RATE_ROWS, "large-list", "large-zset", "drain"]
# A load generator that uses this share of a core limits the rate.
CLIENT_CPU_SATURATED = 0.8


@dataclass
class Benchmark:
    binary: Path
    rounds: int
    seconds: float
    members: int
    small: int
    large: int
    memory_mb: int
    drain_mb: int
    job_bytes: int

    def run(self, names: list[str]) -> None:
        if rate_rows := [RATE_ROWS[name] for name in names if name in RATE_ROWS]:
            self.compare_with_redis(rate_rows)
        for name in queue_sizes.TYPES:
            if f"large-{name}" in names:
                sizes, seconds = (self.small, self.large), self.seconds / 5
                queue_sizes.compare_operations(self.binary, name, sizes, self.rounds, seconds)
        if "drain" in names:
            queue_sizes.compare_drains(
                self.binary, self.memory_mb, self.small, self.drain_mb, self.job_bytes, self.rounds
            )

    def compare_with_redis(self, rows: list[RateRow]) -> None:
        program = installed_peers(["Redis"]).get("Redis")
        if not program:
            raise SystemExit("These rows need Redis; run `make deps-test`")
        redis = partial(queue_rates.started_alone, "Redis", program)
        notes = []
        print_header("Per second", "kvstore", "Redis", "Ratio", "Ratio in each round")
        for row in rows:
            with ExitStack() as stack:
                sides = self.deployment(stack, row.deployment), redis
                results: list[list[Measurement]] = [[], []]
                for number in range(self.rounds):
                    for side in queue_sizes.alternating(number):
                        results[side].append(self.measure(sides[side], row.load))
            ours, theirs = (median(result.rate for result in side) for side in results)
            ratios = ", ".join(f"{a.rate / b.rate:.2f}" for a, b in zip(*results, strict=True))
            rates = f"{ours:,.0f}", f"{theirs:,.0f}"
            print_row(row.title, *rates, f"{ours / theirs:.2f}", ratios)
            if row.load == BULLMQ:
                notes = [node_note("kvstore", results[0]), node_note("Redis", results[1])]
        for note in notes:
            print(f"\n{note}")

    def deployment(self, stack: ExitStack, name: str) -> Deployment:
        if name == "cluster":
            return partial(queue_rates.started_cluster, self.binary)
        if name == "postgres":
            return partial(started_nodes, stack.enter_context(started_postgres()), self.binary, 1)
        return partial(queue_rates.started_alone, "kvstore", str(self.binary))

    def measure(self, deployment: Deployment, load: Load) -> Measurement:
        with deployment() as nodes:
            if load == ZADD:
                queue_rates.fill_scores(nodes[0], self.members)
            return queue_rates.measure(nodes, load, self.seconds)


def node_note(server: str, results: list[Measurement]) -> str:
    share = median(result.client_cpu for result in results)
    note = f"With {server}, BullMQ's Node.js process used {share:.0%} of a core."
    if share >= CLIENT_CPU_SATURATED:
        note += f" It was the bottleneck, so the rate understates what {server} can do."
    return note


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    option = parser.add_argument
    option("binary", type=Path, help="the kvstore binary")
    option("--only", choices=ROWS, nargs="+", action="extend", metavar="ROW", help="run these rows")
    for name, kind, default, meaning in [
        ("--rounds", int, 5, "the number of rounds"),
        ("--seconds", float, 2, "the length of a round, of which `large-*` uses a fifth"),
        ("--members", int, 100_000, "the initial members for `zadd`"),
        ("--small", int, 10_000, "the elements of a small collection"),
        ("--large", int, 10_000_000, "the elements of a large collection"),
        ("--memory-mb", int, 256, "the memory budget for `drain`"),
        ("--drain-mb", int, 2560, "the MiB of the large queue for `drain`"),
        ("--job-bytes", int, 1000, "the size of a job for `drain`"),
    ]:
        option(name, type=kind, default=default, help=f"{meaning} (default: {default:,})")
    settings = vars(parser.parse_args())
    binary, names = settings.pop("binary").resolve(), settings.pop("only") or DEFAULT_ROWS
    if not binary.is_file():
        parser.error(f"{binary} does not exist; run `make build`")
    if min(settings.values()) <= 0:
        parser.error("all numbers must be positive")
    # Exit through an exception, so that the servers are stopped and their data is removed.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda received, _: sys.exit(128 + received))
    Benchmark(binary, **settings).run(names)


if __name__ == "__main__":
    main()
