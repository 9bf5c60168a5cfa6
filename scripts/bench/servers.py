"""Starts kvstore and the servers that it is compared with. All of them sync before they reply."""

from __future__ import annotations

import atexit
import os
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

HOST = "127.0.0.1"
PEER_PROGRAMS = {"Redis": "redis-server", "Valkey": "valkey-server", "Kvrocks": "kvrocks"}
STARTUP_SECONDS_MAX = 60


@dataclass
class Server:
    """A server process. It is paused except during its own turns, so that its background work
    counts against itself instead of slowing down another server."""

    name: str
    process: subprocess.Popen[bytes]
    directory: Path
    port: int
    http_port: int | None

    @contextmanager
    def turn(self) -> Iterator[None]:
        os.killpg(self.process.pid, signal.SIGCONT)
        try:
            yield
        finally:
            os.killpg(self.process.pid, signal.SIGSTOP)

    def cli(self, *arguments: str, stdin: str = "") -> str:
        command = ["redis-cli", "-e", "-h", HOST, "-p", str(self.port), *arguments]
        result = subprocess.run(command, input=stdin, capture_output=True, text=True, check=True)
        return result.stdout.strip()

    def cpu_seconds(self) -> float:
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def peak_memory_mib(self) -> int:
        return self.status_mib("VmHWM")

    def mapped_mib(self) -> int:
        """Returns the resident memory that belongs to mapped files, such as the executable."""
        return self.status_mib("RssFile") + self.status_mib("RssShmem")

    def status_mib(self, field: str) -> int:
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.partition(f"{field}:")[2].split()[0]) >> 10

    def disk_mib(self) -> int:
        return int(subprocess.check_output(["du", "-sm", self.directory]).split()[0])


def free_port() -> int:
    """Reserves a port until this program exits. The kernel assigns a bound port to no other
    socket, but a server that sets SO_REUSEADDR can still listen on it."""
    reservation = socket.socket()
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind((HOST, 0))
    atexit.register(reservation.close)
    return int(reservation.getsockname()[1])


@contextmanager
def started(
    programs: dict[str, str], *extra: str, sync_delay_us: int = 0
) -> Iterator[list[Server]]:
    """Starts each program with an empty temporary directory and the `extra` options."""
    with ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvstore-bench-")))
        env = {}
        if sync_delay_us:
            env["LD_PRELOAD"] = str(root / "slow_sync.so")
            options = ["-shared", "-fPIC", "-Wall", "-Werror", f"-DDELAY_US={sync_delay_us}"]
            source = Path(__file__).with_name("slow_sync.c")
            subprocess.check_call(["cc", *options, "-o", env["LD_PRELOAD"], source])
        yield [
            start(stack, name, program, root, *extra, env=env) for name, program in programs.items()
        ]


def start(
    stack: ExitStack,
    name: str,
    program: str,
    root: Path,
    *extra: str,
    env: dict[str, str] | None = None,
) -> Server:
    """Starts a peer, or kvstore if `name` is not a peer's name. `stack` stops it."""
    directory, port, http_port = root / name, free_port(), None
    directory.mkdir()
    options = ["--bind", HOST, "--port", str(port), "--dir", str(directory)]
    if name == "Kvrocks":
        options += ["--rocksdb.write_options.sync", "yes", "--rocksdb.block_cache_size", "256"]
    elif name in PEER_PROGRAMS:
        options += ["--save", "", "--appendonly", "yes", "--appendfsync", "always"]
    else:
        http_port = free_port()
        options = ["serve", "--listen", f"{HOST}:{http_port}", "--redis-listen", f"{HOST}:{port}"]
        options += ["--data-dir", str(directory)]
    options += extra
    log_path = root / f"{name}.log"
    with log_path.open("wb") as log:
        process = subprocess.Popen(
            [program, *options],
            cwd=root,
            env=env or {},
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
    stack.callback(kill, process)
    server = Server(name, process, directory, port, http_port)
    deadline = time.monotonic() + STARTUP_SECONDS_MAX
    while process.poll() is None and time.monotonic() < deadline:
        try:
            with server.turn():
                server.cli("PING")
            return server
        except subprocess.CalledProcessError:
            os.killpg(process.pid, signal.SIGCONT)
            time.sleep(0.1)
    raise SystemExit(f"{name} did not start:\n{log_path.read_text()}")


def kill(process: subprocess.Popen[bytes]) -> None:
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def installed_peers(names: list[str]) -> dict[str, str]:
    """Returns the program of each peer that is installed, and reports the others."""
    programs = {}
    for name in names:
        if program := shutil.which(PEER_PROGRAMS[name]):
            programs[name] = program
            version = subprocess.check_output([program, "--version"], text=True)
            print(f"{name}: {version.strip()}")
        else:
            print(f"{name} is NOT MEASURED, because {PEER_PROGRAMS[name]} is not on the PATH.")
    return programs
