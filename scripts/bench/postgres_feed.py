"""Measures the change feed, expiry and large batches on PostgreSQL.

The script starts its own PostgreSQL with the default settings, so every commit is synced. The data
is stored under $TMPDIR. Each part gets a new database and new nodes.

rate    Compares the write rate of two nodes with and without the change feed, in alternating
        rounds. Each round gets a new database and new nodes and follows a checkpoint, so it
        inherits no background work from the previous round. It stores all keys, warms up for half
        of --seconds, and then counts the SETs that the nodes acknowledge in --seconds. Each node
        has its own keys, because retries after conflicts would hide the cost of the feed. The
        change log is limited to --changes-kept-mb, which is small so that a round pays for
        trimming, as a long-running store does. Autovacuum is off, because it would hit only a few
        rounds at random. The rates therefore exclude vacuuming and checkpoints.

delay   Writes to one node about 200 times per second, for --rounds times --seconds. It measures the
        time from each acknowledgment until a watcher on another node receives the server-sent
        event. The intervals are random, so that the writes are independent of the node's polling.

expiry  Writes new keys with a TTL of one second to one node as fast as possible, and shows whether
        the tables stop growing. The number of rows is PostgreSQL's estimate, and the sizes include
        indexes. Autovacuum and the retention of changes have their default settings.

batch   Sends unconditional batches of 1,000 items to one node, while four clients keep writing one
        of the keys on another node. Nothing is retried.
"""

from __future__ import annotations

import argparse
import json
import random
import signal
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from http.client import HTTPResponse
from pathlib import Path
from statistics import median, quantiles
from urllib.parse import urlencode

import workloads
from postgres_servers import (
    BASE_PATH,
    REQUEST_SECONDS_MAX,
    Postgres,
    background,
    connect,
    get,
    metric,
    request,
    started_nodes,
    started_postgres,
)
from servers import HOST, Server
from workloads import RANDOM, SMALL_VALUE, Workload

# The connections are per node, and `{node}` is replaced with the node's name.
SET = f"SET {{node}}:{RANDOM} {SMALL_VALUE}"
RATE_WORKLOADS = [
    Workload("SET, 32 connections", SET, connections=16),
    Workload("SET, pipeline of 500, 8 connections", SET, pipeline=500, connections=4),
]
# A key has two random numbers below `COUNT_MAX`, so a repeated key is practically impossible.
EXPIRING_SET = Workload("SET EX", f"SET {RANDOM}:{RANDOM} {SMALL_VALUE} EX 1", 500, 8)
# redis-benchmark stores its counts as 32-bit integers.
COUNT_MAX = 2_000_000_000
ACKNOWLEDGED_SETS = 'kvstore_redis_commands_total{command="set",result="ok"}'
TABLE_STATISTICS = """
    SELECT n_live_tup, pg_total_relation_size(relid),
        pg_total_relation_size('kv_changes') + pg_total_relation_size('kv_commits')
    FROM pg_stat_user_tables WHERE relname = 'kv'"""
PUT_BODY = json.dumps({"value": SMALL_VALUE})
DELAY_WRITES_PER_SECOND = 200
ARRIVALS = random.Random(1)
EXPIRY_REPORT_SECONDS = 30
BATCH_ITEMS = 1000
COMPETING_CLIENTS = 4


@dataclass
class Benchmark:
    postgres: Postgres
    binary: Path
    rounds: int
    seconds: float
    keys: int
    changes_kept_mb: int
    expiry_seconds: float
    batches: int

    def rate(self) -> None:
        print_header("Writes per second", "Feed off", "Feed on", "Ratio", "Ratio in each round")
        rounds: dict[str, list[dict[Workload, float]]] = {"off": [], "on": []}
        self.postgres.set_autovacuum("off")
        for number in range(self.rounds):
            # The order changes, so that a drift in the machine's speed favors neither side.
            for changes in ("on", "off") if number % 2 else ("off", "on"):
                rounds[changes].append(self.rate_round(changes))
        self.postgres.set_autovacuum("on")
        for workload in RATE_WORKLOADS:
            off = [rates[workload] for rates in rounds["off"]]
            on = [rates[workload] for rates in rounds["on"]]
            ratios = ", ".join(f"{a / b:.2f}" for a, b in zip(on, off, strict=True))
            medians = f"{median(off):,.0f}", f"{median(on):,.0f}"
            print_row(workload.name, *medians, f"{median(on) / median(off):.2f}", ratios)

    def rate_round(self, changes: str) -> dict[Workload, float]:
        retention = f"--changes-kept-mb={self.changes_kept_mb}"
        keys, rates = self.keys // 2, {}
        with started_nodes(self.postgres, self.binary, 2, retention, changes=changes) as nodes:
            for node in nodes:
                setup = SET.format(node=node.name)
                workloads.fill(node, replace(RATE_WORKLOADS[0], setup=setup), keys)
            self.postgres.sql("ANALYZE kv")
            for workload in RATE_WORKLOADS:
                with write_load(nodes, workload, keys) as measure:
                    measure(self.seconds / 2)
                    rates[workload] = measure(self.seconds)
        return rates

    def delay(self) -> None:
        count = max(2, round(self.rounds * self.seconds * DELAY_WRITES_PER_SECOND))
        with (
            ThreadPoolExecutor() as pool,
            started_nodes(self.postgres, self.binary, 2) as (writer, watcher),
            connect(watcher) as stream,
        ):
            cursor = json.loads(get(watcher, f"{BASE_PATH}/changes/"))["next_cursor"]
            path = f"{BASE_PATH}/changes/?{urlencode({'cursor': cursor})}"
            stream.request("GET", path, headers={"Accept": "text/event-stream"})
            receiving = pool.submit(receive_changes, stream.getresponse(), count)
            start = time.monotonic()
            acknowledged = write_at_random_intervals(writer, count)
            rate = count / (time.monotonic() - start)
            try:
                arrived = receiving.result(REQUEST_SECONDS_MAX)
            except TimeoutError:
                raise SystemExit("The watcher did not receive every change.") from None
        delays = [(arrived[key] - at) * 1000 for key, at in acknowledged.items()]
        p99 = quantiles(delays, n=100, method="inclusive")[-1]
        print_header("Writes", "Writes per second", "Median delay, ms", "p99, ms", "Maximum, ms")
        milliseconds = (f"{delay:.1f}" for delay in (median(delays), p99, max(delays)))
        print_row(f"{count:,}", f"{rate:.0f}", *milliseconds)

    def expiry(self) -> None:
        sizes = "kv, MiB", "Change log, MiB"
        print_header("Seconds", "Writes per second", "Rows in kv", *sizes, "Reclaim lag, s")
        with (
            started_nodes(self.postgres, self.binary, 1) as nodes,
            write_load(nodes, EXPIRING_SET, COUNT_MAX) as measure,
        ):
            start = time.monotonic()
            reports = max(1, round(self.expiry_seconds / EXPIRY_REPORT_SECONDS))
            for number in range(1, reports + 1):
                rate = measure(start + self.expiry_seconds * number / reports - time.monotonic())
                rows, table, log = map(int, self.postgres.sql(TABLE_STATISTICS).split("|"))
                lag = metric(nodes[0], "kvstore_reclaim_lag_seconds")
                if lag is None:
                    raise SystemExit("The node does not export kvstore_reclaim_lag_seconds.")
                numbers = time.monotonic() - start, rate, rows, table / 2**20, log / 2**20
                print_row(*(f"{value:,.0f}" for value in numbers), f"{lag:.1f}")

    def batch(self) -> None:
        keys = [f"item-{number:04}" for number in range(BATCH_ITEMS)]
        body = json.dumps({"items": [{"key": key, "value": SMALL_VALUE} for key in keys]})
        failures: Counter[str] = Counter()
        durations, stop = [], threading.Event()
        with (
            ThreadPoolExecutor(COMPETING_CLIENTS) as pool,
            started_nodes(self.postgres, self.binary, 2) as (node, other),
            connect(node) as connection,
        ):
            try:
                key = keys[BATCH_ITEMS // 2]
                clients = [
                    pool.submit(write_until, stop, other, key) for _ in range(COMPETING_CLIENTS)
                ]
                for _ in range(self.batches):
                    start = time.monotonic()
                    status, response = request(connection, "POST", f"{BASE_PATH}/kv/batch/", body)
                    durations.append(time.monotonic() - start)
                    if not is_applied(status, response):
                        failures[f"{status} {json.loads(response).get('reason')}"] += 1
            finally:
                stop.set()
            puts = [applied for client in clients for applied in client.result()]
        print_header("Failed batches", "Median time of a batch, ms", "Failed competing writes")
        print_row(
            f"{failures.total()} of {self.batches}",
            f"{median(durations) * 1000:.0f}",
            f"{puts.count(False):,} of {len(puts):,}",
        )
        for cause, count in failures.items():
            print(f"\n{count} batches failed with {cause}.")


PARTS = {
    "rate": Benchmark.rate,
    "delay": Benchmark.delay,
    "expiry": Benchmark.expiry,
    "batch": Benchmark.batch,
}


@contextmanager
def write_load(
    nodes: list[Server], workload: Workload, keys: int
) -> Iterator[Callable[[float], float]]:
    """Runs redis-benchmark against each node until the end of the block. Yields a function that
    measures the acknowledged writes per second for a given number of seconds."""
    with ExitStack() as stack:
        generators = {}
        for node in nodes:
            command = f"redis-benchmark -h {HOST} -p {node.port} --csv -n {COUNT_MAX} -r {keys}"
            command += f" -c {workload.connections} -P {workload.pipeline} "
            command += workload.command.format(node=node.name)
            log = node.directory / f"{node.name}-load.log"
            generators[log] = stack.enter_context(background([*command.split()], log))

        def count_writes() -> float:
            # redis-benchmark exits if any reply is an error.
            for log, generator in generators.items():
                if generator.poll() is not None:
                    raise SystemExit(f"{workload.name} failed:\n{log.read_text()}")
            return sum(metric(node, ACKNOWLEDGED_SETS) or 0 for node in nodes)

        def measure(seconds: float) -> float:
            before, start = count_writes(), time.monotonic()
            time.sleep(max(seconds, 0))
            # On a slow machine, a short measurement can end before the first pipeline does.
            while (writes := count_writes() - before) == 0:
                if time.monotonic() > start + seconds + REQUEST_SECONDS_MAX:
                    raise SystemExit(f"{workload.name} failed, because no write was acknowledged.")
                time.sleep(0.05)
            return writes / (time.monotonic() - start)

        yield measure


def write_at_random_intervals(node: Server, count: int) -> dict[str, float]:
    """Writes `count` keys, and returns the time at which each was acknowledged."""
    acknowledged = {}
    with connect(node) as connection:
        due = time.monotonic()
        for number in range(count):
            due += ARRIVALS.expovariate(DELAY_WRITES_PER_SECOND)
            time.sleep(max(due - time.monotonic(), 0))
            key = f"key-{number}"
            status, response = request(connection, "PUT", f"{BASE_PATH}/kv/{key}/", PUT_BODY)
            acknowledged[key] = time.monotonic()
            if not is_applied(status, response):
                raise SystemExit(f"A write failed with {status}: {response}")
    return acknowledged


def receive_changes(stream: HTTPResponse, count: int) -> dict[str, float]:
    """Reads server-sent events until `count` keys have changed, and returns their arrival times."""
    arrived: dict[str, float] = {}
    for line in stream:
        now = time.monotonic()
        if line.startswith(b"data:"):
            for change in json.loads(line.removeprefix(b"data:"))["changes"]:
                arrived.setdefault(change["key"], now)
            if len(arrived) == count:
                return arrived
    raise SystemExit(f"The stream (status {stream.status}) ended after {len(arrived)} changes.")


def write_until(stop: threading.Event, node: Server, key: str) -> list[bool]:
    """Keeps writing a key, and returns whether each write was applied."""
    results = []
    with connect(node) as connection:
        while not stop.is_set():
            response = request(connection, "PUT", f"{BASE_PATH}/kv/{key}/", PUT_BODY)
            results.append(is_applied(*response))
    return results


def is_applied(status: int, response: str) -> bool:
    """Exits if the status means that the request was wrong, and not that the server was busy."""
    if status >= 300 and status not in (429, 503, 504):
        raise SystemExit(f"A write failed with {status}: {response}")
    return status < 300


def print_header(*names: str) -> None:
    print()
    print_row(*names)
    print("|---" * len(names) + "|", flush=True)


def print_row(*cells: str) -> None:
    print(f"| {' | '.join(cells)} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    option = parser.add_argument
    option("binary", type=Path, help="the kvstore binary")
    option("--only", choices=PARTS, action="append", help="run only this part; can be repeated")
    option("--rounds", type=int, default=5, help="the number of rounds (default: 5)")
    option("--seconds", type=float, default=4, help="the length of a round (default: 4)")
    option("--keys", type=int, default=100_000, help="the keys for `rate` (default: 100,000)")
    option("--changes-kept-mb", type=int, default=1, help="the retention for `rate` (default: 1)")
    option("--expiry-seconds", type=float, default=540, help="for `expiry` (default: 540)")
    option("--batches", type=int, default=100, help="for `batch` (default: 100)")
    settings = vars(parser.parse_args())
    binary, parts = settings.pop("binary").resolve(), settings.pop("only") or PARTS
    if not binary.is_file():
        parser.error(f"{binary} does not exist; run `make build`")
    if min(settings.values()) <= 0 or settings["keys"] < 2:
        parser.error("all numbers must be positive, and --keys must be at least 2")
    # Exit through an exception, so that the servers are stopped and their data is removed.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda received, _: sys.exit(128 + received))
    with started_postgres() as postgres:
        print(f"PostgreSQL {postgres.sql('SHOW server_version', 'postgres')}")
        for part in parts:
            PARTS[part](Benchmark(postgres, binary, **settings))


if __name__ == "__main__":
    main()
