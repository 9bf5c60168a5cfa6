"""Starts a PostgreSQL server that syncs its commits, and kvstore nodes that store data in it."""

from __future__ import annotations

import os
import pwd
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path

from servers import HOST, STARTUP_SECONDS_MAX, Server, free_port

BASE_PATH = "/kv-store/v1"
DATABASE = "bench"
REQUEST_SECONDS_MAX = 60


@dataclass
class Postgres:
    programs: Path
    directory: Path
    port: int

    def sql(self, statement: str, database: str = DATABASE) -> str:
        """Returns the rows, with `|` between their columns."""
        return run([self.programs / "psql", "-XAtq", "-d", self.url(database), "-c", statement])

    def url(self, database: str) -> str:
        return f"postgres://postgres@{HOST}:{self.port}/{database}"

    def is_ready(self) -> bool:
        command = [str(self.programs / "pg_isready"), "-q", "-d", self.url("postgres")]
        return subprocess.run(command, env={}, check=False).returncode == 0

    def set_autovacuum(self, state: str) -> None:
        self.sql(f"ALTER SYSTEM SET autovacuum = {state}", "postgres")
        self.sql("SELECT pg_reload_conf()", "postgres")


@contextmanager
def started_postgres() -> Iterator[Postgres]:
    """Starts the newest installed PostgreSQL with its default settings, under $TMPDIR."""
    installed = list(Path("/usr/lib/postgresql").glob("*/bin/postgres"))
    if not installed:
        raise SystemExit("PostgreSQL is not installed; run `make deps-test`")
    programs = max(installed, key=lambda path: float(path.parts[-3])).parent
    with tempfile.TemporaryDirectory(prefix="kvstore-bench-") as name:
        postgres = Postgres(programs, Path(name), free_port())
        if run(["stat", "--file-system", "--format=%T", name]) == "tmpfs":
            print(f"{name} is in memory, so commits are NOT DURABLE. Set TMPDIR to a disk.")
        # PostgreSQL refuses to run as root.
        as_user = []
        if os.geteuid() == 0:
            user = pwd.getpwnam("postgres")
            os.chown(name, user.pw_uid, user.pw_gid)
            as_user = [f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--clear-groups"]
        data, log = postgres.directory / "data", postgres.directory / "postgres.log"
        options = ["--username=postgres", "--auth=trust", "--encoding=UTF8", "--locale=C.UTF-8"]
        run(["setpriv", *as_user, programs / "initdb", *options, "--no-sync", "-D", data])
        command: list[str | Path] = [*as_user, programs / "postgres", "-D", data]
        command += ["-h", HOST, "-p", str(postgres.port), "-k", ""]
        with background(command, log, signal.SIGQUIT) as process:
            wait_for_start(process, log, postgres.is_ready)
            yield postgres


@contextmanager
def started_nodes(
    postgres: Postgres, binary: Path, count: int, *options: str, changes: str = "on"
) -> Iterator[list[Server]]:
    """Starts nodes on a new database, which replaces the previous one."""
    # Dropping a database also forces a checkpoint.
    postgres.sql(f"DROP DATABASE IF EXISTS {DATABASE} WITH (FORCE)", "postgres")
    postgres.sql(f"CREATE DATABASE {DATABASE}", "postgres")
    storage = ["--storage", "postgres", "--database-url", postgres.url(DATABASE)]
    run([binary, "migrate", *storage, "--changes", changes])
    with ExitStack() as stack:
        command: list[str | Path] = [binary, "serve", *storage, *options]
        yield [start_node(stack, f"node-{n}", command, postgres.directory) for n in range(count)]


@contextmanager
def background(
    command: list[str | Path], log: Path, stop: signal.Signals = signal.SIGKILL
) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a command, which may begin with options for `setpriv`. The process gets the signal
    `stop` at the end of the block, or if this script is killed."""
    command = ["setpriv", f"--pdeathsig={stop.name}", *command]
    with log.open("wb") as output:
        process = subprocess.Popen(
            command, cwd=log.parent, env=environment(), stdout=output, stderr=output
        )
    try:
        yield process
    finally:
        process.send_signal(stop)
        process.wait()


def connect(node: Server) -> closing[HTTPConnection]:
    return closing(HTTPConnection(HOST, node.http_port, timeout=REQUEST_SECONDS_MAX))


def request(
    connection: HTTPConnection, method: str, path: str, body: str | None = None
) -> tuple[int, str]:
    """Returns the status and the body of the response."""
    headers = {"Content-Type": "application/json", "Prefer": "return=minimal"} if body else {}
    connection.request(method, path, body.encode() if body else None, headers)
    response = connection.getresponse()
    return response.status, response.read().decode()


def get(node: Server, path: str) -> str:
    with connect(node) as connection:
        status, body = request(connection, "GET", path)
    if status != 200:
        raise SystemExit(f"GET {path} failed on {node.name} with {status}: {body}")
    return body


def metric(node: Server, series: str) -> float | None:
    """Returns the value of a series, or `None` if the node does not export it."""
    samples = (line.rpartition(" ") for line in get(node, "/metrics").splitlines())
    return next((float(value) for name, _, value in samples if name == series), None)


def start_node(stack: ExitStack, name: str, command: list[str | Path], directory: Path) -> Server:
    port, http_port, log = free_port(), free_port(), directory / f"{name}.log"
    addresses = ["--listen", f"{HOST}:{http_port}", "--redis-listen", f"{HOST}:{port}"]
    process = stack.enter_context(background([*command, *addresses], log))
    node = Server(name, process, directory, port, http_port)

    def is_ready() -> bool:
        try:
            return node.cli("PING") == "PONG"
        except subprocess.CalledProcessError:
            return False

    wait_for_start(process, log, is_ready)
    return node


def wait_for_start(
    process: subprocess.Popen[bytes], log: Path, is_ready: Callable[[], bool]
) -> None:
    deadline = time.monotonic() + STARTUP_SECONDS_MAX
    while process.poll() is None and time.monotonic() < deadline:
        if is_ready():
            return
        time.sleep(0.05)
    raise SystemExit(f"{log.stem} did not start:\n{log.read_text()}")


def run(command: list[str | Path]) -> str:
    result = subprocess.run(
        command, cwd="/", env=environment(), capture_output=True, text=True, check=False
    )
    if result.returncode != 0:
        raise SystemExit(f"{' '.join(map(str, command))} failed:\n{result.stderr}")
    return result.stdout.strip()


def environment() -> dict[str, str]:
    """Leaves out the caller's settings, such as `REDIS_URL` or `PGOPTIONS`."""
    return {"PATH": os.environ.get("PATH", os.defpath)}
