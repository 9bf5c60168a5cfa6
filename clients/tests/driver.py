"""Runs the calls of `drivers.py` on a Python client. The argument is `threads` or `asyncio`."""

import asyncio
import inspect
import json
import logging
import os
import re
import socket
import sys
import threading
import time
from base64 import b64decode
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import ContextVar
from functools import cache

from kvstore_client import AsyncKvStore, KvStore

IS_ASYNC = sys.argv[1] == "asyncio"
controls = {}
output = threading.Lock()
reported = ContextVar("reported")
warnings = []
look_up = socket.getaddrinfo


class WorkerErrors(logging.Handler):
    def emit(self, record):
        if record.levelno == logging.WARNING:
            warnings.append(record.getMessage())
        else:
            reported.get().append(type(record.args[-1]).__name__)


def look_up_test_name(host, *args, **options):
    hosts = ["127.0.0.2", "127.0.0.1"] if host == "two.localhost" else [host]
    return [address for each in hosts for address in look_up(each, *args, **options)]


def reply(**message):
    line = json.dumps(message, default=lambda value: getattr(value, "__dict__", str(value)))
    with output:
        print(line, flush=True)


def snake(name):
    return re.sub("[A-Z]", lambda letter: f"_{letter[0].lower()}", name)


def in_python(options):
    return {
        snake(name.removesuffix("Ms")): value / 1000
        if name.endswith("Ms") and isinstance(value, int)
        else value
        for name, value in options.items()
    }


@cache
def client_for(text):
    client = json.loads(text)
    return (AsyncKvStore if IS_ASYNC else KvStore)(client["url"], **in_python(client["options"]))


async def finished(result):
    return await result if inspect.isawaitable(result) else result


async def each(items):
    if IS_ASYNC:
        async for item in items:
            yield item
    else:
        for item in items:
            yield item


async def perform(kv, id, call, args=(), options=None, held=False, **_):
    options = in_python(options or {})
    args = [b64decode(a["$bytes"]) if isinstance(a, dict) and "$bytes" in a else a for a in args]
    if limits := {name: options.pop(name) for name in ("timeout", "retries") if name in options}:
        kv = kv.with_options(**limits)
    found = []

    def work():
        end = Future()
        controls[id] = lambda: end.done() or end.set_result("done")
        if held:
            reply(id=id, working=True)
        else:
            end.set_result("done")
        return asyncio.wrap_future(end) if IS_ASYNC else end.result()

    if call == "warnings":
        return warnings
    if call == "block":
        if held:
            reply(id=id, working=True)
        time.sleep(args[0] / 1000)
        return await finished(kv.redis(args[1])) if args[1:] else None
    if call == "occupyThreads":
        for _ in range(64 if IS_ASYNC else 0):
            asyncio.get_running_loop().run_in_executor(None, threading.Event().wait)
        return None
    if call == "list":
        return [entry async for entry in each(kv.list(**options))]
    if call == "watch":
        async for change in each(kv.watch(**options)):
            found += [change.key] if change.key else []
            if change.key == args[0]:
                return found
    if call == "live":
        async for entries in each(kv.live("r/", **options)):
            if any(entry.key == args[0] for entry in entries):
                return entries
    if call == "lease" and IS_ASYNC:
        async with kv.lease(*args, **options):
            return await work()
    if call == "lease":
        with kv.lease(*args, **options):
            return work()
    if call == "hit":
        return await finished(kv.limiter("r", **options).hit(*args))
    if call == "add":
        await finished(kv.queue("r").add(*args, **options))
        return [await finished(kv.queue("r").length()), await finished(kv.queue("r").failed())]
    if call == "work":
        reported.set(found)
        queue = kv.queue("r", **options)
        await finished(queue.add(*args))
        await finished(queue.work(lambda task: found.append(task) or work(), until_empty=True))
        return found
    if call == "getAndChange":
        value = (await kv.get(*args)).value
        value["a"] += 1
        return value["a"]
    if call == "cached":
        args.append(work)
    if call == "batch":
        args = [map(in_python, args[0])]
    return await finished(getattr(kv, snake(call))(*args, **options))


async def answer(message):
    try:
        with output:
            kv = client_for(json.dumps(message["client"]))
        reply(id=message["id"], result=await perform(kv, **message))
    except (Exception, asyncio.CancelledError) as error:
        fields = {name: getattr(error, name, None) for name in ("code", "status", "outcome")}
        reply(
            id=message["id"], error={"name": type(error).__name__, "message": str(error), **fields}
        )


def start_task(message):
    task = asyncio.create_task(answer(message))
    # A task that is canceled before its first step would not reply.
    controls[message["id"]] = lambda: task.get_loop().call_soon(task.cancel)


async def main():
    logging.getLogger("kvstore_client").addHandler(WorkerErrors())
    socket.getaddrinfo = look_up_test_name
    threads = ThreadPoolExecutor(1300)
    reader = ThreadPoolExecutor(1)
    while line := await asyncio.wrap_future(reader.submit(sys.stdin.readline)):
        for message in json.loads(line):
            if "call" not in message:
                controls[message["id"]]()
            elif IS_ASYNC:
                start_task(message)
            else:
                # With the synchronous client, the coroutine never suspends.
                threads.submit(answer(message).send, None)
    os._exit(0)


asyncio.run(main())
