"""Clients, errors and leases in other processes and event loops than those that made them."""

from __future__ import annotations

import asyncio
import copy
import gc
import multiprocessing
import os
import pickle
import ssl
import subprocess
import sys
import traceback
import warnings
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from functools import partial
from typing import Callable

from kvstore_client import AsyncKvStore, ConditionFailed, KvError, KvStore, LeaseLost

from .servers import DEADLINE, TOKEN, WithServer


def fork(work: Callable[[], object]) -> int:
    child = os.fork()
    if child == 0:
        try:
            work()
        except BaseException:
            traceback.print_exc()
            os._exit(1)
        os._exit(0)
    return child


def exit_code(child: int) -> int:
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


def put_again(kv: KvStore) -> None:
    kv.put("pool", "again", if_absent=True)


def descriptors() -> int:
    return len(os.listdir("/dev/fd"))


class Processes(WithServer):
    def test_forked_workers_are_not_given_each_others_answers(self) -> None:
        derived = self.kv.with_options(timeout=DEADLINE, retries=0)
        other = AsyncKvStore(self.server.url, token=TOKEN, retries=0)
        self.kv.put_many({name: name for name in "abcd"}, prefix="user:")
        loop = asyncio.new_event_loop()
        self.addCleanup(loop.close)
        loop.run_until_complete(other.get("user:a"))

        async def read_async(name: str) -> None:
            for _ in range(20):
                self.assertEqual([entry and entry.value for entry in await other.get_many([f"user:{name}"])], [name])

        def read(name: str) -> None:
            for _ in range(20):
                self.assertEqual([entry and entry.value for entry in derived.get_many([f"user:{name}"])], [name])
            asyncio.run(read_async(name))
            derived.close()

        for _ in range(3):
            self.assertEqual(list(map(exit_code, [fork(partial(read, name)) for name in "abcd"])), [0] * 4)
            # Without retries, this shows that the parent's connections are whole.
            self.assertEqual(derived.count(prefix="user:"), 4)
            loop.run_until_complete(read_async("a"))
        loop.run_until_complete(other.close())

    def test_a_client_outlives_its_event_loop_and_leaves_no_socket_open(self) -> None:
        kv = AsyncKvStore(self.server.url, token=TOKEN, retries=0)
        gc.collect()
        before = descriptors()
        with warnings.catch_warnings(record=True) as warned:
            warnings.simplefilter("always", ResourceWarning)
            self.assertEqual([asyncio.run(kv.increment("loops")).value for _ in range(3)], [1, 2, 3])
            with ThreadPoolExecutor(4) as threads:
                counts = threads.map(lambda _: asyncio.run(kv.increment("loops")).value, range(8))
                self.assertEqual(sorted(counts), list(range(4, 12)))
            gc.collect()
        self.assertLessEqual(descriptors(), before)
        self.assertEqual(warned, [])

    def test_a_script_that_does_not_close_its_client_ends_without_warnings(self) -> None:
        call = f"AsyncKvStore({self.server.url!r}, token={TOKEN!r}).get('k')"
        script = f"import asyncio; from kvstore_client import *; asyncio.run({call}); asyncio.new_event_loop().run_until_complete({call})"
        self.assertEqual(subprocess.run([sys.executable, "-c", script], capture_output=True, text=True).stderr, "")

    def test_a_failed_condition_in_a_worker_does_not_hang_the_pool(self) -> None:
        self.kv.put("pool", "first")
        with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool, self.assertRaises(ConditionFailed) as raised:
            pool.submit(put_again, self.kv).result(DEADLINE)
        error = raised.exception
        self.assertEqual((error.status, error.key, error.entry and error.entry.value), (412, "pool", "first"))

    def test_clients_and_errors_go_through_pickle_and_copy(self) -> None:
        self.kv.put("copied", 1)
        error = KvError("Bad.", code="bad-items", errors=[{"pointer": "/a", "detail": "wrong"}])
        for clone in (copy.copy, copy.deepcopy, lambda value: pickle.loads(pickle.dumps(value))):
            self.assertEqual(clone(self.kv).get("copied"), self.kv.get("copied"))
            self.assertEqual(asyncio.run(clone(AsyncKvStore(self.server.url, token=TOKEN)).get("copied")), self.kv.get("copied"))
            self.assertEqual((str(clone(error)), vars(clone(error))), (str(error), vars(error)))
            self.assertEqual(str(clone(LeaseLost("lost"))), "lost")
            self.assertTrue(clone(self.kv.limiter("copied", limit=9, window=60)).hit("ada"))
        with self.assertRaisesRegex(TypeError, "path of a PEM file"):
            pickle.dumps(KvStore(verify=ssl.create_default_context()))

    def test_a_child_does_not_give_back_the_lease_of_its_parent(self) -> None:
        with self.kv.lease("forked") as lease:
            self.assertEqual(exit_code(fork(lease.check)), 0)
            self.assertEqual(exit_code(fork(lambda: lease.__exit__(None, None, None))), 0)
            self.assertTrue(self.kv.delete("forked"))
            self.assertEqual(exit_code(fork(lambda: self.assertRaises(LeaseLost, lease.check))), 0)
