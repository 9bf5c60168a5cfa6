"""Servers for tests: kvstore itself, a proxy that cuts answers, and one that says what it is told to."""

from __future__ import annotations

import http.client
import json
import os
import re
import socket
import subprocess
import tempfile
import threading
import time
import unittest
import uuid
from collections.abc import Mapping
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, Callable, Optional
from urllib.parse import urlsplit

from kvstore_client import AsyncKvStore, KvStore

BINARY = os.environ.get("KVSTORE", str(Path(__file__).parents[3] / "target/debug/kvstore"))
#: If this is the URL of a PostgreSQL database, each server stores its data in a new database next to that one.
POSTGRES = os.environ.get("KVSTORE_TEST_POSTGRES")
DEADLINE = 60
TOKEN = "a-token-of-20-letters"


def create_database(existing: str) -> list[str]:
    """Creates a database and returns the flags that select it."""
    name = f"python_{uuid.uuid4().hex}"
    subprocess.run(["psql", "-X", "-q", "-d", existing, "-c", f"CREATE DATABASE {name}"], check=True)
    return ["--storage", "postgres", "--database-url", urlsplit(existing)._replace(path=f"/{name}").geturl()]


class Server:
    """A server with its own directory or database. It keeps its URL when it is restarted."""

    def __init__(self, environment: Mapping[str, str] = {}, *flags: str) -> None:
        self._folder = tempfile.TemporaryDirectory(prefix="kvstore-python-")
        self.data = Path(self._folder.name, "data")
        self._storage = create_database(POSTGRES) if POSTGRES else ["--data-dir", str(self.data)]
        self._flags = flags
        self._environment = {"PATH": os.environ["PATH"], **environment}
        # A bound socket that does not listen keeps the port free for the server while it is down.
        self._reservation = socket.socket()
        self._reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self._reservation.bind(("127.0.0.1", 0))
        self.url = ""
        self.start()

    def start(self) -> None:
        listen = urlsplit(self.url).netloc or f"127.0.0.1:{self._reservation.getsockname()[1]}"
        command = [BINARY, "serve", "--listen", listen, *self._storage, *self._flags]
        self._process = subprocess.Popen(command, env=self._environment, stderr=subprocess.PIPE, stdout=subprocess.DEVNULL, text=True)
        assert self._process.stderr is not None
        for line in self._process.stderr:
            found = re.search(r"API +(https?://[^/]+)", line)
            self.url = found[1] if found else self.url
            if "Ctrl-C" in line:
                # What it says later is not read by anybody, and must not fill the pipe.
                self._reader = threading.Thread(target=self._process.stderr.read, daemon=True)
                self._reader.start()
                return
        raise RuntimeError(f"{BINARY} did not start")

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()
        self._reader.join()
        assert self._process.stderr is not None
        self._process.stderr.close()

    def end(self) -> None:
        self.kill()
        self._reservation.close()
        self._folder.cleanup()


class WithServer(unittest.IsolatedAsyncioTestCase):
    server: Server

    @classmethod
    def setUpClass(cls) -> None:
        cls.server = Server({"KVSTORE_TOKEN": TOKEN})
        cls.addClassCleanup(cls.server.end)

    def setUp(self) -> None:
        self.kv = KvStore(self.server.url, token=TOKEN)
        self.addCleanup(self.kv.close)
        self.async_kv = AsyncKvStore(self.server.url, token=TOKEN)


class Mock:
    """An HTTP server on a free port, for as long as a `with` block runs."""

    def __init__(self, handle: Callable[[BaseHTTPRequestHandler], None]) -> None:
        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            do_GET = do_PUT = do_POST = do_PATCH = do_DELETE = lambda self: handle(self)

            def log_message(self, format: str, *args: Any) -> None:
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self._server.daemon_threads = True
        self.url = f"http://127.0.0.1:{self._server.server_port}"
        threading.Thread(target=self._server.serve_forever, args=(0.01,), daemon=True).start()

    def __enter__(self) -> Mock:
        return self

    def __exit__(self, *_: object) -> None:
        self._server.shutdown()
        self._server.server_close()


def cutting_proxy(to: str) -> Mock:
    """Serves a server under the path `/db`, and cuts the connection in place of the first answer to each write."""
    seen: set[str] = set()

    def handle(request: BaseHTTPRequestHandler) -> None:
        body = request.rfile.read(int(request.headers.get("Content-Length", 0)))
        with closing(http.client.HTTPConnection(urlsplit(to).netloc)) as server:
            server.request(request.command, request.path.replace("/db", "", 1), body, dict(request.headers))
            answer = server.getresponse()
            said = answer.read()
        key = request.headers.get("Idempotency-Key")
        if key is not None and key not in seen:
            seen.add(key)
            request.close_connection = True
            return
        request.send_response_only(answer.status)
        for name, value in answer.getheaders():
            request.send_header(name, value)
        request.end_headers()
        request.wfile.write(said)

    return Mock(handle)


def scripted(answers: list[Optional[tuple[int, dict[str, str], Any]]], requests: list[Any]) -> Mock:
    """Gives one answer after the other, and none for None; keeps the heads of the requests."""

    def handle(request: BaseHTTPRequestHandler) -> None:
        requests.append(request.headers)
        request.rfile.read(int(request.headers.get("Content-Length", 0)))
        answer = answers.pop(0)
        if answer is None:
            # Until the client has had enough.
            request.rfile.read(1)
            request.close_connection = True
            return
        status, headers, body = answer
        data = body.encode() if isinstance(body, str) else json.dumps(body).encode()
        request.send_response_only(status)
        for name, value in headers.items():
            request.send_header(name, value)
        request.send_header("Content-Length", "0" if status == 204 else str(len(data)))
        request.end_headers()
        request.wfile.write(b"" if status == 204 else data)

    return Mock(handle)


def eventually(what: str, holds: Callable[[], Any]) -> None:
    end = time.monotonic() + DEADLINE
    while not holds():
        assert time.monotonic() < end, f"not in time: {what}"
        time.sleep(0.02)
