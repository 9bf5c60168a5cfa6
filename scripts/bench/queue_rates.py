"""The deployments and workloads whose throughput `queues.py` compares with that of Redis."""

from __future__ import annotations

import random
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from hashlib import sha1
from pathlib import Path

from postgres_feed import COUNT_MAX
from postgres_servers import background, wait_for_start
from resp_client import Command, connected
from servers import HOST, Server, free_port, started
from workloads import RANDOM, SMALL_VALUE

HERE = Path(__file__).resolve().parent
BULLMQ_PACKAGES = HERE.parents[1] / "target/packages/queues-node"
CONNECTIONS = 50
PROGRESS_SECONDS_MAX = 60
JOB_SCRIPT = (HERE / "queue_job.lua").read_text()
JOB_KEYS = "wait active completed delayed stalled marker events meta counter"


@dataclass(frozen=True)
class Load:
    # A command whose reply counts the work that is done.
    progress: Command
    # The command for redis-benchmark, or `None` to run BullMQ instead.
    command: str | None
    connections: int = CONNECTIONS


LPUSH = Load(("LLEN", "queue"), f"LPUSH queue {SMALL_VALUE}")
# A member has two random numbers, so a repeated member is practically impossible.
ZADD = Load(("ZCARD", "scores"), f"ZADD scores {RANDOM} {RANDOM}:{RANDOM}")
SCRIPTS = Load(
    ("ZCARD", "completed"),
    f"EVALSHA {sha1(JOB_SCRIPT.encode()).hexdigest()} 9 {JOB_KEYS} {SMALL_VALUE} 1800000000000",
)
BULLMQ = Load(("ZCARD", "bull:bench:completed"), None)


@dataclass(frozen=True)
class Measurement:
    rate: float
    # The share of one core that the load generators used.
    client_cpu: float


def measure(nodes: list[Server], load: Load, seconds: float) -> Measurement:
    """Divides the connections among the nodes, warms up for half of `seconds`, and measures."""
    with ExitStack() as stack:
        logs = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvstore-bench-")))
        generators = {}
        for node in nodes:
            node.cli("SCRIPT", "LOAD", JOB_SCRIPT)
        client = stack.enter_context(connected(nodes[0]))
        initial = int(client.call(*load.progress))
        for number, node in enumerate(nodes):
            connections = len(range(number, load.connections, len(nodes)))
            log = logs / f"{node.name}.log"
            command = generator_command(node, load, connections)
            generators[log] = replace(node, process=stack.enter_context(background(command, log)))

        def sample(above: int) -> tuple[int, float, float]:
            """Waits for progress, and returns it with the time and the generators' CPU time."""
            deadline = time.monotonic() + PROGRESS_SECONDS_MAX
            while time.monotonic() < deadline:
                # The generators exit if any reply is an error.
                for log, generator in generators.items():
                    if generator.process.poll() is not None:
                        raise SystemExit(f"The load on {generator.name} failed:\n{log.read_text()}")
                if (done := int(client.call(*load.progress))) > above:
                    cpu_seconds = sum(generator.cpu_seconds() for generator in generators.values())
                    return done, time.monotonic(), cpu_seconds
                time.sleep(0.02)
            raise SystemExit(f"{nodes[0].name} made no progress in {PROGRESS_SECONDS_MAX} s.")

        sample(initial)
        time.sleep(seconds / 2)
        before, start, cpu_before = sample(initial)
        time.sleep(seconds)
        after, end, cpu_after = sample(before)
    return Measurement((after - before) / (end - start), (cpu_after - cpu_before) / (end - start))


def generator_command(node: Server, load: Load, connections: int) -> list[str | Path]:
    if load.command is None:
        arguments = f"{HOST} {node.port} {connections}".split()
        return ["env", "--chdir", BULLMQ_PACKAGES, "node", HERE / "bullmq_load.mjs", *arguments]
    options = f"-h {HOST} -p {node.port} --csv -n {COUNT_MAX} -r {COUNT_MAX} -c {connections}"
    return [*f"redis-benchmark {options} {load.command}".split()]


def fill_scores(node: Server, members: int) -> None:
    """Fills the sorted set of the ZADD workload with scores from the same range."""
    pairs = enumerate(sorted(random.Random(1).sample(range(COUNT_MAX), members)))
    with connected(node) as client:
        client.pipeline(("ZADD", "scores", score, f"{member:025}") for member, score in pairs)


@contextmanager
def started_alone(name: str, program: str) -> Iterator[list[Server]]:
    with started({name: program}) as servers, servers[0].turn():
        yield servers


@contextmanager
def started_cluster(binary: Path) -> Iterator[list[Server]]:
    """Starts three nodes, and waits until each of them accepts collections."""
    with ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvstore-bench-")))
        pairs = [(free_port(), free_port()) for _ in range(3)]
        members = ",".join(f"{HOST}:{http_port}" for _, http_port in pairs)
        nodes = []
        for number, (port, http_port) in enumerate(pairs):
            directory = root / f"node-{number}"
            command: list[str | Path] = ["env", f"REPLICA_NODES={members}", binary, "serve"]
            command += ["--listen", f"{HOST}:{http_port}", "--redis-listen", f"{HOST}:{port}"]
            command += ["--data-dir", directory]
            process = stack.enter_context(background(command, directory.with_suffix(".log")))
            nodes.append(Server(directory.name, process, directory, port, http_port))
        for node in nodes:
            log = node.directory.with_suffix(".log")
            wait_for_start(node.process, log, partial(accepts_collections, node))
        yield nodes


def accepts_collections(node: Server) -> bool:
    try:
        return node.cli("LPUSH", "probe", "element").isdigit()
    except subprocess.CalledProcessError:
        return False
