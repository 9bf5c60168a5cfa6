"""Interrupts and cancels calls at each of their steps, and checks that the client keeps all its slots."""

from __future__ import annotations

import asyncio
import sys
import threading
import warnings
from concurrent.futures import ThreadPoolExecutor
from itertools import count, product
from unittest.mock import patch

from kvstore_client import AsyncKvStore, KvStore

from .servers import DEADLINE, TOKEN, Mock, WithServer, eventually


class Interrupt(BaseException):
    pass


def run_with_handler(call, step, handler):
    """Runs `handler` at one of the points at which Python runs signal handlers. Returns whether the call has that many points."""
    steps = count()

    def profile(frame, event, _):
        if event in ("call", "c_return") and "kvstore_client" in frame.f_code.co_filename and next(steps) == step:
            handler()

    sys.setprofile(profile)
    try:
        call()
    except Interrupt:
        pass
    finally:
        sys.setprofile(None)
    return next(steps) > step


def interrupt():
    raise Interrupt


def deleted(request):
    request.wfile.write(b"HTTP/1.1 204 No Content\r\n\r\n")


class Interruptions(WithServer):
    def setUp(self):
        super().setUp()
        # An interrupted call may leave its socket to the garbage collector.
        warnings.simplefilter("ignore", ResourceWarning)

    @patch("kvstore_client.slots.REQUESTS_MAX", 1)
    def test_an_interrupted_call_frees_its_slot(self):
        self.kv.put("k", "value")
        for name, arguments in ("get", ["k"]), ("put", ["large", bytes(70_000)]):
            kv = KvStore(self.server.url, token=TOKEN, retries=0)
            for step in count():
                if not run_with_handler(lambda kv=kv, name=name, arguments=arguments: getattr(kv, name)(*arguments), step, interrupt):
                    break
                with ThreadPoolExecutor(1) as other:
                    self.assertEqual(other.submit(kv.get, "k", None).result(), "value", step)
            self.assertGreater(step, 50)

    @patch("kvstore_client.slots.REQUESTS_MAX", 1)
    def test_a_call_that_is_interrupted_while_it_waits_frees_its_slot(self):
        arrived, proceed = threading.Event(), threading.Event()

        def handle(request):
            if "holder" in request.path:
                arrived.set()
                proceed.wait(DEADLINE)
            deleted(request)

        with Mock(handle) as mock, KvStore(mock.url, retries=0) as kv, ThreadPoolExecutor(1) as other:
            impatient = kv.with_options(timeout=0.001)
            for step in count():
                arrived.clear()
                proceed.clear()
                holder = other.submit(kv.delete, "holder")
                arrived.wait(DEADLINE)

                is_interrupted = run_with_handler(lambda: self.assertRaisesRegex(Exception, "busy", impatient.delete, "k"), step, interrupt)
                proceed.set()
                self.assertTrue(holder.result() and kv.delete("k"), step)
                if not is_interrupted:
                    break

    def test_a_signal_handler_may_use_the_client(self):
        self.kv.put_many({"outer": 1, "inner": 2})
        results = []

        def run_all():
            for step in count():
                if not run_with_handler(
                    lambda: results.append(self.kv.get("outer", 0)), step, lambda: results.append(self.kv.get("inner", 0))
                ):
                    return

        # A deadlock must fail the test instead of blocking it.
        thread = threading.Thread(target=run_all, daemon=True)
        thread.start()
        thread.join(DEADLINE)
        self.assertFalse(thread.is_alive())
        self.assertEqual(results, [2, 1] * (len(results) // 2) + [1])

    @patch("kvstore_client.slots.REQUESTS_MAX", 2)
    def test_each_waiting_thread_gets_its_turn(self):
        with Mock(deleted) as mock, KvStore(mock.url, retries=0) as kv, ThreadPoolExecutor(12) as threads:
            self.assertTrue(all(threads.map(kv.delete, ["k"] * 300)))

    def test_a_lease_whose_start_is_interrupted_is_not_renewed(self):
        start = threading.Thread.start

        def start_and_interrupt(thread):
            start(thread)
            raise Interrupt

        with patch.object(threading.Thread, "start", start_and_interrupt), self.assertRaises(Interrupt), self.kv.lease("lock", ttl=1):
            self.fail("the block ran")
        eventually("the lease's expiry", lambda: not self.kv.exists("lock"))

    async def test_a_canceled_call_frees_its_slot(self):
        asyncio.get_running_loop().set_debug(False)
        for name, canceled, steps in product(("get", "delete", "exists"), ([0], [1], [0, 1], [0, 1, 2]), range(12)):
            with patch("kvstore_client.slots.REQUESTS_MAX", 1):
                async with AsyncKvStore(self.server.url, token=TOKEN, retries=0) as kv:
                    tasks = [asyncio.ensure_future(getattr(kv, name)("none")) for _ in range(3)]
                    for _ in range(steps):
                        await asyncio.sleep(0)
                    for at in canceled:
                        tasks[at].cancel()

                    results = await asyncio.gather(*tasks, return_exceptions=True)
                    self.assertEqual([result for result in results if isinstance(result, Exception)], [])
                    self.assertFalse(await kv.exists("none"))
