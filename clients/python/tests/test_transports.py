"""What must hold whichever transport carries a request."""

from __future__ import annotations

import asyncio
import gc
import gzip
import json
import os
import select
import socket
import socketserver
import ssl
import subprocess
import sys
import threading
import warnings
from base64 import b64encode
from contextlib import contextmanager, suppress
from itertools import product
from pathlib import Path
from unittest.mock import patch
from urllib.parse import urlsplit

from kvstore_client import AsyncKvStore, KvError, KvStore, LeaseLost

from .servers import TOKEN, Mock, Server, WithServer, scripted
from .test_cases import finished
from .test_processes import descriptors

CLIENTS = KvStore, AsyncKvStore


@contextmanager
def forward_proxy(url, greetings):
    """An HTTP and SOCKS proxy that connects every client to one server, and records what the client sent first."""

    class Relay(socketserver.BaseRequestHandler):
        def handle(self):
            client = self.request
            with socket.create_connection(("127.0.0.1", urlsplit(url).port)) as server, suppress(ConnectionError):
                greetings.append(greeting := client.recv(4096))
                if greeting[0] == 5:
                    client.sendall(b"\5\0")
                    client.recv(4096)
                    client.sendall(b"\5\0\0\1" + bytes(6))
                elif greeting.startswith(b"CONNECT"):
                    client.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
                else:
                    server.sendall(greeting)
                while data := (source := select.select([client, server], [], [])[0][0]).recv(1 << 16):
                    (server if source is client else client).sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Relay) as proxy:
        proxy.daemon_threads = True
        threading.Thread(target=proxy.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"127.0.0.1:{proxy.server_address[1]}"
        finally:
            proxy.shutdown()


class Transports(WithServer):
    async def failure(self, call):
        with self.assertRaises(KvError) as raised:
            await finished(call())
        return raised.exception

    async def test_each_kind_of_proxy_carries_small_and_large_values(self):
        secure = Server({"KVSTORE_TOKEN": TOKEN}, "--tls-self-signed")
        self.addCleanup(secure.end)
        for client, server, kind in product(CLIENTS, (self.server, secure), ("http://ada:p%40ss@", "socks5://")):
            greetings = []
            with self.subTest(client=client, url=server.url, proxy=kind), forward_proxy(server.url, greetings) as proxy:
                with patch("kvstore_client.connections.proxy_for", return_value=kind + proxy):
                    kv = client(server.url, token=TOKEN, retries=0, verify=secure.data / "tls/cert.pem")
                for key, value in ("a/%2F ü~", b"\xff"), ("a/../b", b"\xff" * 300_000):
                    await finished(kv.put(key, value))
                    self.assertEqual(await finished(kv.get(key, None)), value)
                await finished(kv.close())
                self.assertEqual(len(greetings), 1)
                self.assertEqual(b64encode(b"ada:p@ss") in greetings[0], "ada" in kind)
                self.assertFalse(server is secure and TOKEN.encode() in greetings[0])

    async def test_each_way_to_trust_a_certificate(self):
        secure = Server({}, "--tls-self-signed")
        self.addCleanup(secure.end)
        file = str(secure.data / "tls/cert.pem")
        ways = (True, {"SSL_CERT_FILE": file}), (False, {}), (ssl.create_default_context(cafile=file), {})
        for client, (verify, variables) in product(CLIENTS, ways):
            with self.subTest(client=client, verify=verify), patch.dict(os.environ, variables), warnings.catch_warnings():
                warnings.filterwarnings("error", "Unverified HTTPS")
                self.assertIsNone(await finished(client(secure.url, verify=verify).get("k")))

    async def test_a_peer_that_reads_nothing_causes_a_timeout(self):
        with socket.create_server(("127.0.0.1", 0)) as deaf:
            cases = ("http", 1, "unknown"), ("http", 32 << 20, "unknown"), ("https", 1, "not_applied")
            for client, (scheme, size, outcome) in product(CLIENTS, cases):
                with self.subTest(client=client, scheme=scheme, size=size):
                    kv = client(f"{scheme}://127.0.0.1:{deaf.getsockname()[1]}", timeout=1)
                    error = await self.failure(lambda kv=kv, size=size: kv.put("k", bytes(size)))
                    self.assertEqual((error.code, error.outcome), ("timeout", outcome))
                    await finished(kv.close())

    async def test_an_early_refusal_and_a_malformed_token_are_reported(self):
        for kv in self.kv, self.async_kv:
            self.assertEqual((await self.failure(lambda kv=kv: kv.put("k", bytes(20 << 20)))).code, "too-large")
            error = await self.failure(type(kv)(self.server.url, token="secret\nword").access)
            self.assertEqual((error.is_retryable, "secret" in str(error)), (False, False))

    async def test_a_load_balancer_may_add_a_cookie_and_a_long_header(self):
        added = {"Set-Cookie": "node=a/b=; Path=/", "Content-Security-Policy": "x" * 10_000}
        for client in CLIENTS:
            requests = []
            with scripted([(204, added, "")] * 2, requests) as mock:
                kv = client(mock.url, retries=0)
                self.assertEqual([await finished(kv.delete(key)) for key in "ab"], [True, True])
            self.assertEqual([request["Cookie"] for request in requests], [None, "node=a/b="])

    async def test_every_framing_of_a_response_is_read_whole_or_fails(self):
        body, ok = b'{"tokens": []}', b"HTTP/1.1 200 OK\r\n"
        sized = ok + b"Content-Length: 14\r\n\r\n" + body
        chunked = ok + b"Transfer-Encoding: chunked\r\n\r\n4\r\n" + body[:4] + b"\r\na\r\n" + body[4:] + b"\r\n0\r\n\r\n"
        zipped = ok + b"CONTENT-ENCODING: gzip\r\n\r\n" + gzip.compress(body)
        early_hints = b"HTTP/1.1 103 Early Hints\r\nContent-Encoding: gzip\r\n\r\n"
        whole = sized, chunked, zipped, ok + b"\r\n" + body, sized.replace(b"1.1", b"1.0"), early_hints + sized
        broken = b"", ok, sized[:-1], chunked[:-5], zipped[:-4], early_hints, b"-ERR unknown command\r\n", sized.replace(b"14", b"x")

        for client, response, step in product(CLIENTS, whole + broken, (1, 1000)):

            def handle(request, response=response, step=step):
                request.close_connection = True
                request.connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                with suppress(ConnectionError):
                    for start in range(0, len(response), step):
                        request.wfile.write(response[start : start + step])

            with self.subTest(client=client, response=response, step=step), Mock(handle) as mock:
                kv = client(mock.url, retries=0)
                if response in whole:
                    self.assertEqual(await finished(kv.tokens()), [])
                else:
                    self.assertEqual((await self.failure(kv.tokens)).code, "unreachable")
                await finished(kv.close())

    async def test_an_unusual_response_of_a_proxy_is_read(self):
        responses = json.loads((Path(__file__).parents[2] / "tests/responses.json").read_text())
        for client, (name, response), step in product(CLIENTS, responses.items(), (1, 1000)):
            cookies = []

            def handle(request, response=response, step=step, cookies=cookies):
                cookies.append(request.headers.get("Cookie", ""))
                request.connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                for start in range(0, len(response), step):
                    request.wfile.write(response[start : start + step].encode())

            with self.subTest(name, client=client, step=step), Mock(handle) as mock:
                kv = client(mock.url, retries=0)
                self.assertEqual([await finished(kv.tokens()) for _ in range(2)], [[], []])
                self.assertEqual(cookies[1], "node=a b" if "cookie" in name else "")
                await finished(kv.close())

    async def test_an_idle_connection_that_the_server_has_closed_is_not_used(self):
        for client, farewell in product(CLIENTS, (b"", b"HTTP/1.1 408 Request Timeout\r\nContent-Length: 0\r\n\r\n")):
            connections = []

            def handle(request, connections=connections):
                connections.append(request.connection)
                request.wfile.write(b"HTTP/1.1 204 No Content\r\n\r\n")

            with self.subTest(client=client, farewell=farewell), Mock(handle) as mock:
                kv = client(mock.url, retries=0)
                self.assertTrue(await finished(kv.delete("a")))
                connections[0].sendall(farewell)
                connections[0].shutdown(socket.SHUT_WR)
                await asyncio.sleep(0.01)
                self.assertTrue(await finished(kv.delete("b")))
                await finished(kv.close())

    async def test_a_client_works_after_it_was_closed(self):
        for kv in [self.kv, self.async_kv] * 2:
            self.assertIsNone(await finished(kv.get("none")))
            await finished(kv.close())

    async def test_clients_that_are_dropped_leave_few_sockets_open(self):
        before = descriptors()
        for client in CLIENTS * 10:
            await finished(client(self.server.url, token=TOKEN).get("none"))
            gc.collect()
        await asyncio.sleep(0)
        self.assertLessEqual(descriptors(), before + 1)

    def test_an_old_idle_connection_is_replaced_and_a_response_may_be_compressed(self):
        ports = []

        def handle(request):
            ports.append(request.client_address[1])
            body = gzip.compress(b'{"tokens": []}')
            request.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Encoding: gzip\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))

        with Mock(handle) as mock, KvStore(mock.url) as kv:
            for now in 0, 4, 10:
                with patch("kvstore_client.transports.sockets.time", monotonic=lambda now=now: now):
                    self.assertEqual(kv.tokens(), [])
        self.assertTrue(ports[0] == ports[1] != ports[2], ports)

    def test_a_child_that_exits_normally_leaves_its_parents_loop_working(self):
        script = f"""if True:
            import asyncio, os, sys, kvstore_client
            kv = kvstore_client.AsyncKvStore({self.server.url!r}, token={TOKEN!r}, retries=0)
            loop = asyncio.new_event_loop()
            get = lambda: print(loop.run_until_complete(kv.get("none")), flush=True)
            get()
            if os.fork() == 0:
                sys.exit()
            os.wait()
            get()"""
        done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True)
        self.assertEqual((done.stdout, done.stderr), ("None\nNone\n", ""))

    def test_check_reports_an_overdue_lease_before_the_renewal_does(self):
        with self.assertRaises(LeaseLost), self.kv.lease("overdue") as lease:
            with patch("kvstore_client.lease.time", monotonic=lambda: float("inf")):
                self.assertRaises(LeaseLost, lease.check)
