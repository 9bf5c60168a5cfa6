"""The clients in unusual runtimes: eager tasks, gevent, proxies, signal handlers and threads that end."""

from __future__ import annotations

import asyncio
import gc
import json
import os
import signal
import socket
import subprocess
import sys
import threading
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from itertools import permutations
from pathlib import Path
from unittest.mock import patch

from kvstore_client import AsyncKvStore, KvStore, lease_calls
from kvstore_client.exchange import Options, Server
from kvstore_client.routes import proxy_for
from kvstore_client.transports import Attempt, Response
from kvstore_client.transports.async_direct import AsyncDirectTransport

from .servers import DEADLINE, TOKEN, WithServer
from .servers import Server as Process
from .test_processes import descriptors
from .test_transports import forward_proxy

caller = ContextVar("caller", default=None)


class Resumed:
    """Continues a coroutine whose first step has run already."""

    def __init__(self, coroutine, step):
        self.coroutine, self.step = coroutine, step

    def __await__(self):
        try:
            while True:
                try:
                    yield self.step
                except asyncio.CancelledError as error:
                    self.step = self.coroutine.throw(error)
                else:
                    self.step = self.coroutine.send(None)
        except StopIteration as end:
            return end.value


def imitated_eager_task(loop, coroutine, **options):
    """Python 3.11 has no eager tasks. This starts only the client's own tasks at once, because those of libraries need the real thing."""
    if "kvstore_client" not in str(getattr(coroutine, "cr_code", "")):
        return asyncio.Task(coroutine, loop=loop, **options)

    async def resume(rest):
        return await rest

    return asyncio.Task(resume(Resumed(coroutine, coroutine.send(None))), loop=loop, **options)


class OwnError(Exception):
    pass


class Runtimes(WithServer):
    def spy(self, answer=lambda attempt: None):
        """Records each request of the asyncio client, with the context in which it is sent."""
        sent, send = [], AsyncDirectTransport.send

        async def record(transport, attempt):
            sent.append((caller.get(), attempt.target + (attempt.body or b"").decode()))
            return answer(attempt) or await send(transport, attempt)

        spying = patch.object(AsyncDirectTransport, "send", record)
        spying.start()
        self.addCleanup(spying.stop)
        return sent

    async def test_eager_tasks_share_requests_too(self):
        kv, sent = self.async_kv, self.spy()
        await kv.count()
        asyncio.get_running_loop().set_task_factory(getattr(asyncio, "eager_task_factory", imitated_eager_task))
        for call in lambda key: kv.increment(key), lambda key: kv.get(key):
            sent.clear()
            entries = await asyncio.wait_for(asyncio.gather(*map(call, ["eager1", "eager2"])), DEADLINE)
            self.assertEqual(([entry.value for entry in entries], len(sent)), ([1, 1], 1))

    async def test_no_call_is_overtaken_by_a_later_one(self):
        kv, sent = self.async_kv, self.spy()
        calls = {
            "gets": lambda: kv.get("gets"),
            "puts": lambda: kv.put("puts", 1),
            "reads": lambda: kv.get_many(["reads"]),
            "redis": lambda: kv.redis(["GET", "redis"]),
            "uncombined": lambda: kv.with_options(combine_gets=False).get("uncombined"),
        }
        for names in permutations(calls, 3):
            for copies in 1, 2:
                sent.clear()
                await asyncio.gather(*[calls[name]() for name in names for _ in range(copies)])
                order = dict.fromkeys(name for _, request in sent for name in names if name in request)
                self.assertEqual(tuple(order), names, copies)

    async def test_a_later_call_does_not_overtake_by_joining_an_earlier_list(self):
        kv, sent = self.async_kv, self.spy()
        await asyncio.gather(kv.delete("early"), kv.redis(["PING"]), kv.delete("late"))
        self.assertEqual([request for _, request in sent], ["kv/early/", 'redis/["PING"]', "kv/late/"])

    async def test_a_repeat_runs_in_the_context_of_its_caller(self):
        sent = self.spy(lambda attempt: attempt.method == "POST" and Response(502, {}, b""))

        async def as_caller(name, call):
            caller.set(name)
            await call(name)

        for call in self.async_kv.get, self.async_kv.delete:
            sent.clear()
            await asyncio.gather(as_caller("ada", call), as_caller("bob", call))
            self.assertEqual(sent[1:], [("ada", "kv/ada/"), ("bob", "kv/bob/")])

    async def test_the_other_calls_go_ahead_if_the_first_is_canceled_at_any_step(self):
        for call in self.async_kv.get, self.async_kv.exists, self.async_kv.delete:
            for steps in range(8):
                first, *others = [asyncio.ensure_future(call("none")) for _ in range(3)]
                for _ in range(steps):
                    await asyncio.sleep(0)
                first.cancel()
                self.assertFalse(any(await asyncio.wait_for(asyncio.gather(*others), DEADLINE)))

    async def test_a_lease_behind_a_socks_proxy_needs_no_thread_of_the_program(self):
        loop, done = asyncio.get_running_loop(), threading.Event()
        loop.set_default_executor(ThreadPoolExecutor(1))
        with forward_proxy(self.server.url, []) as proxy:
            with patch("kvstore_client.connections.proxy_for", return_value="socks5://" + proxy.replace("127.0.0.1", "localhost")):
                kv = AsyncKvStore(self.server.url, token=TOKEN, timeout=5)
            try:
                async with kv.lease("socks", ttl=6):
                    await kv.close()
                    loop.run_in_executor(None, done.wait)
                    while self.kv.get("socks").version < 2:
                        await asyncio.sleep(0.05)
            finally:
                done.set()
        self.assertIsNone(self.kv.get("socks"))

    def test_no_proxy_follows_the_table_that_all_clients_share(self):
        for case in json.loads((Path(__file__).parents[2] / "tests/no_proxy.json").read_text()):
            variables = {"https_proxy": "http://proxy.invalid", "no_proxy": case["no_proxy"]}
            for host in case["direct"] + case["proxied"]:
                with self.subTest(host=host, no_proxy=case["no_proxy"]), patch.dict(os.environ, variables, clear=True):
                    self.assertEqual(proxy_for(f"https://{host}") is None, host in case["direct"])

    def test_no_connection_delays_small_packets(self):
        for kind in None, "http://", "socks5://":
            with self.subTest(kind), forward_proxy(self.server.url, []) as proxy:
                with patch("kvstore_client.connections.proxy_for", return_value=kind and kind + proxy):
                    kv = KvStore(self.server.url, token=TOKEN)
                with kv, patch.object(socket.socket, "setsockopt") as set_option:
                    kv.get_many(["none"])
                self.assertIn((socket.IPPROTO_TCP, socket.TCP_NODELAY, 1), [call.args for call in set_option.call_args_list])

    def test_the_exception_of_a_signal_handler_ends_the_call(self):
        def interrupt(*_):
            raise OwnError

        self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, interrupt))
        for kind in "http://", "socks5://":
            with self.subTest(kind), socket.create_server(("127.0.0.1", 0)) as deaf, ThreadPoolExecutor(1) as thread:

                def signal_after_request(deaf=deaf):
                    with deaf.accept()[0] as connection:
                        connection.recv(1)
                        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
                        while connection.recv(4096):
                            pass

                with patch("kvstore_client.connections.proxy_for", return_value=f"{kind}127.0.0.1:{deaf.getsockname()[1]}"):
                    kv = KvStore(self.server.url, retries=0, timeout=5)
                thread.submit(signal_after_request)
                self.assertRaises(OwnError, kv.get, "k")
                gc.collect()

    def test_https_works_if_gevent_patches_ssl_after_the_client_was_created(self):
        secure = Process({}, "--tls-self-signed")
        self.addCleanup(secure.end)
        script = f"""if True:
            import kvstore_client
            kv = kvstore_client.KvStore({secure.url!r}, verify={str(secure.data / "tls/cert.pem")!r}, retries=0)
            from gevent import monkey
            monkey.patch_all()
            print(kv.get("none"), kv.put("large", bytes(15 << 20)).version)"""
        done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True)
        self.assertEqual(done.stdout, "None 1\n", done.stderr)

    def test_threads_that_leave_their_event_loops_open_leak_no_sockets(self):
        gc.collect()
        before = descriptors()
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", ResourceWarning)
            for _ in range(10):
                thread = threading.Thread(target=lambda: asyncio.new_event_loop().run_until_complete(self.async_kv.get("none")))
                thread.start()
                thread.join()
            # The first pass runs the finalizers that still refer to the loops.
            gc.collect()
            gc.collect()
        self.assertLessEqual(descriptors(), before)

    def test_a_waiter_for_a_lease_starts_with_short_pauses(self):
        options = Options(Server(self.server.url))
        taken = Response(412, {}, b'{"type": "urn:kvstore:problem:precondition-failed"}')
        missing = Response(404, {}, b'{"type": "urn:kvstore:problem:key-not-found"}')
        for flow in lease_calls.acquire(options, "k", 1, 30, 3600), lease_calls.entry_or_lease(options, "k", 30, 3600):
            step, pauses = next(flow), []
            while len(pauses) < 30:
                if isinstance(step, Attempt):
                    step = flow.send(taken if step.method == "PUT" else missing)
                else:
                    pauses.append(step)
                    step = next(flow)
            self.assertLess(sum(pauses[:4]), 0.08)
            self.assertTrue(0.2 < max(pauses) <= 1, pauses)
