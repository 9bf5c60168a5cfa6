"""Measures how the rate of a bulk load changes as the data grows, next to Kvrocks.

The servers take turns after each step. Two further connections send GET and SET at a fixed rate,
which shows what the load costs other clients. The data is stored under $TMPDIR.
"""

from __future__ import annotations

import argparse
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from threading import Event

import report
from resp_client import connected
from servers import Server, installed_peers, kill, start
from workloads import GET_AFTER_LOAD, LARGE_LOAD, send_commands

PROBES = ("GET probe:read", "SET probe:write 1")
PROBE_INTERVAL_SECONDS = 0.02
READ_ROUNDS = 5


@dataclass
class Load:
    server: Server
    rates: list[int] = field(default_factory=list)
    read_rates: list[float] = field(default_factory=list)
    latencies: dict[str, list[float]] = field(default_factory=dict)

    def step(self, items: int, keys: int) -> None:
        batch = LARGE_LOAD.keys_per_request
        done = Event()
        with self.server.turn(), ThreadPoolExecutor() as threads:
            probes = [threads.submit(self.probe, command, done) for command in PROBES]
            try:
                rate = send_commands(self.server, LARGE_LOAD, keys, items // batch)
            finally:
                done.set()
        for probe in probes:
            probe.result()
        self.rates.append(round(rate * batch))

    def probe(self, command: str, done: Event) -> None:
        """Records latencies from the time at which each request was due."""
        with connected(self.server) as client:
            due = time.monotonic()
            while True:
                client.call(*command.split())
                self.latencies.setdefault(command, []).append(time.monotonic() - due)
                due += PROBE_INTERVAL_SECONDS
                if done.wait(due - time.monotonic()):
                    return

    def read(self, requests: int, keys: int) -> None:
        with self.server.turn():
            self.read_rates.append(send_commands(self.server, GET_AFTER_LOAD, keys, requests))

    def p99_ms(self, command: str) -> float:
        latencies = sorted(self.latencies[command])
        return latencies[len(latencies) * 99 // 100] * 1000


def print_row(label: str, cells: list[str]) -> None:
    print(f"| {label} | {' | '.join(cells)} |", flush=True)


def measure(loads: list[Load], steps: int, items: int, keys: int) -> None:
    print_row("Items written", [load.server.name for load in loads])
    print_row("---", ["---"] * len(loads))
    for step in range(1, steps + 1):
        for load in loads:
            load.step(items, keys)
        print_row(f"{step * items:,}", [f"{load.rates[-1]:,}" for load in loads])
    print_row("Peak memory (MiB)", [str(load.server.peak_memory_mib()) for load in loads])
    for command in PROBES:
        print_row(f"p99 of {command[:3]} (ms)", [f"{load.p99_ms(command):.1f}" for load in loads])
    for load in loads * READ_ROUNDS:
        load.read(items // 50, keys)
    print_row(GET_AFTER_LOAD.name, [f"{median(load.read_rates):,.0f}" for load in loads])


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="the kvstore binary")
    parser.add_argument("--earlier", type=Path, help="another kvstore binary to compare with")
    parser.add_argument("--steps", type=int, default=5)
    parser.add_argument("--items", type=int, default=1_000_000, help="the items in each step")
    parser.add_argument("--keys", type=int, default=2_000_000_000, help="the size of the key space")
    parser.add_argument("--memory-mb", type=int, default=256)
    parser.add_argument("--busy", type=int, default=0, help="the number of competing busy loops")
    parser.add_argument("--svg", type=Path, help="a file for the chart")
    return parser.parse_args()


def main() -> None:
    arguments = parse_arguments()
    programs = {"kvstore": str(arguments.binary.resolve())}
    if arguments.earlier:
        programs["earlier"] = str(arguments.earlier.resolve())
    programs |= installed_peers(["Kvrocks"])
    loads = []
    with ExitStack() as stack:
        root = Path(stack.enter_context(TemporaryDirectory(prefix="kvstore-bench-")))
        for name, program in programs.items():
            memory = ["--memory-mb", str(arguments.memory_mb)]
            if name == "Kvrocks":
                memory = ["--rocksdb.block_cache_size", str(arguments.memory_mb // 2)]
            loads.append(Load(start(stack, name, program, root, *memory)))
        for _ in range(arguments.busy):
            loop = subprocess.Popen(["sh", "-c", "while :; do :; done"], start_new_session=True)
            stack.callback(kill, loop)
        measure(loads, arguments.steps, arguments.items, arguments.keys)
    if arguments.svg:
        curves = {load.server.name: load.rates for load in loads}
        arguments.svg.write_text(report.load_chart(curves, arguments.items))


if __name__ == "__main__":
    main()
