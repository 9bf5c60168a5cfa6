"""Compares kvstore with Redis, Valkey and Kvrocks in alternating rounds.

`small` runs everyday commands on 100,000 keys. `large` writes 15 million times to random keys out
of 10 million, which leaves about 7.8 million keys, and then reads and writes over both protocols.
The data is stored under $TMPDIR.
"""

from __future__ import annotations

import argparse
import json
import time
from dataclasses import dataclass
from pathlib import Path
from statistics import median

import report
import workloads
from servers import PEER_PROGRAMS, Server, installed_peers, started
from workloads import Workload

KEYS = {"small": 100_000, "large": 10_000_000}
TITLES = {
    "small": "100,000 keys, relative to the fastest of Redis, Valkey and Kvrocks",
    "large": "7.8 million keys in 512 MiB of memory, relative to Kvrocks",
}
COMPACTION_SECONDS_MAX = 120


@dataclass
class Comparison:
    servers: list[Server]
    keys: int
    rounds: int
    seconds: float
    rates: report.Rates

    def measure(self, workload: Workload, requests: int | None = None) -> None:
        """Sends `requests` per round, or as many as each server handles in `self.seconds`."""
        counts = [requests or self.calibrate(server, workload) for server in self.servers]
        rounds = [
            [self.send(server, workload, n) for server, n in zip(self.servers, counts, strict=True)]
            for _ in range(self.rounds)
        ]
        by_server = list(zip(*rounds, strict=True))
        self.rates[workload.name] = {
            server.name: round(median(rate for rate, _ in results))
            for server, results in zip(self.servers, by_server, strict=True)
        }
        cpu_micros = [median(micros for _, micros in results) for results in by_server]
        report.print_row(workload.name, self.rates[workload.name], cpu_micros)

    def calibrate(self, server: Server, workload: Workload) -> int:
        """Warms up a server, and returns the number of requests for one round."""
        in_flight = workload.connections * workload.pipeline
        rate, _ = self.send(
            server, workload, max(in_flight * 20, 5000 // workload.keys_per_request)
        )
        return int(rate / workload.keys_per_request * self.seconds) + in_flight

    def send(self, server: Server, workload: Workload, requests: int) -> tuple[float, float]:
        """Returns the keys per second, and the server's CPU time per key in microseconds."""
        with server.turn():
            cpu_before = server.cpu_seconds()
            if workload.http and server.http_port:
                rate, requests = workloads.send_http(server, workload, self.keys, self.seconds)
            else:
                rate = workloads.send_commands(server, workload, self.keys, requests)
            cpu_micros = (server.cpu_seconds() - cpu_before) * 1e6
        return rate * workload.keys_per_request, cpu_micros / requests / workload.keys_per_request

    def run_small(self, workload: Workload) -> None:
        for server in self.servers:
            with server.turn():
                workloads.fill(server, workload, self.keys)
        self.measure(workload)

    def run_large(self) -> None:
        # The last fifth of the writes is measured, because writes slow down as the data grows.
        batches = self.keys * 3 // 2 // workloads.LARGE_LOAD.keys_per_request
        for server in self.servers:
            self.send(server, workloads.LARGE_LOAD, batches * 4 // 5)
        self.measure(workloads.LARGE_LOAD, batches // 5 // self.rounds)
        # The servers are paused between their turns, so the load's compactions are still running.
        self.measure(workloads.GET_AFTER_LOAD)
        disk = []
        for server in self.servers:
            wait_for_compaction(server)
            disk.append(server.disk_mib())
            # Warm up the server's caches and the page cache.
            self.send(server, workloads.PIPELINED_GET, self.keys // 10)
        for workload in workloads.LARGE_READS + workloads.LARGE_WRITES:
            self.measure(workload)
        print()
        for server, disk_mib in zip(self.servers, disk, strict=True):
            print(
                f"{server.name}: {disk_mib:,} MiB on disk after loading, "
                f"{server.peak_memory_mib():,} MiB of peak resident memory"
            )


def wait_for_compaction(server: Server) -> None:
    """Lets a server run until it uses almost no CPU time for a second."""
    with server.turn():
        for _ in range(COMPACTION_SECONDS_MAX):
            before = server.cpu_seconds()
            time.sleep(1)
            if server.cpu_seconds() - before < 0.05:
                return
    print(f"{server.name} was still busy after {COMPACTION_SECONDS_MAX} s.")


def save(directory: Path, data_set: str, rates: report.Rates) -> None:
    """Saves the rates, and redraws the chart from the latest results of both data sets."""
    path = directory / "peers.json"
    sections = json.loads(path.read_text()) if path.exists() else {}
    sections[TITLES[data_set]] = rates
    path.write_text(json.dumps(sections, indent=2))
    (directory / "peers.svg").write_text(report.chart(dict(sorted(sections.items()))))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("data_set", choices=KEYS)
    parser.add_argument("binary", type=Path, help="the kvstore binary")
    parser.add_argument("--earlier", type=Path, help="another kvstore binary to compare with")
    parser.add_argument("--keys", type=int, help="use this many keys instead of the default")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2, help="the length of a round")
    parser.add_argument("--output", type=Path, help="a directory for peers.json and peers.svg")
    arguments = parser.parse_args()
    is_large = arguments.data_set == "large"
    if is_large:
        print("Redis and Valkey are not measured, because they keep all data in memory.")
    programs = {"kvstore": str(arguments.binary.resolve())}
    if arguments.earlier:
        programs["earlier"] = str(arguments.earlier.resolve())
    programs |= installed_peers(["Kvrocks"] if is_large else list(PEER_PROGRAMS))
    keys = arguments.keys or KEYS[arguments.data_set]
    rates: report.Rates = {}
    report.print_header(list(programs))
    if is_large:
        with started(programs) as servers:
            Comparison(servers, keys, arguments.rounds, arguments.seconds, rates).run_large()
    else:
        # Each workload gets new servers, so that it finds only its own keys.
        for workload in workloads.SMALL:
            with started(programs) as servers:
                comparison = Comparison(servers, keys, arguments.rounds, arguments.seconds, rates)
                comparison.run_small(workload)
    if arguments.output:
        save(arguments.output, arguments.data_set, rates)


if __name__ == "__main__":
    main()
