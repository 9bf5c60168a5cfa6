"""Concurrent programs have only results that separate requests could give."""

import asyncio
import os
import random

from drivers import DEADLINE
from fixture import step

SEED = int(os.environ.get("PROPTEST_RNG_SEED", "1"))
PROGRAMS = 30
INCREMENTS = 10_000
WAVE = 50
CONFLICT = "ConditionFailed"

#: Each call, and its model: a function from a key's value to the next value and the call's result.
OPERATIONS = [
    (lambda key: step("put", key, 10), lambda value: (10, 10)),
    (
        lambda key: step("put", key, 20, ifAbsent=True),
        lambda value: (20, 20) if value is None else (value, CONFLICT),
    ),
    (lambda key: step("increment", key, 1), lambda value: ((value or 0) + 1,) * 2),
    (
        lambda key: step("increment", key, 3, ifPresent=True),
        lambda value: (None, CONFLICT) if value is None else (value + 3,) * 2,
    ),
    (lambda key: step("delete", key), lambda value: (None, value is not None)),
    (lambda key: step("get", key, default=None), lambda value: (value, value)),
    (lambda key: step("exists", key), lambda value: (value, value is not None)),
    (lambda key: step("redis", ["EXISTS", key]), lambda value: (value, int(value is not None))),
]
UNKNOWN = object()


def observed(reply):
    """Returns a call's result in the terms of the models, or UNKNOWN if the call was canceled."""
    if "error" in reply:
        name = reply["error"]["name"]
        return UNKNOWN if name in ("AbortError", "CancelledError") else name
    result = reply["result"]
    return result["value"] if isinstance(result, dict) else result


def has_serial_order(calls, value, final):
    """Returns whether some order of the calls explains their results and the final value."""
    if value == final and all(result is UNKNOWN for _, result in calls):
        return True

    for index, (model, result) in enumerate(calls):
        following, expected = model(value)
        others = calls[:index] + calls[index + 1 :]
        if result in (UNKNOWN, expected) and has_serial_order(others, following, final):
            return True
    return False


async def start_combining(test):
    """A client stops combining if its first lists all fail."""
    await asyncio.gather(*test.start(*[step("delete", "r/none")] * 2))


class Programs:
    def test_the_checker_rejects_a_repeated_and_a_lost_write(self):
        increment = OPERATIONS[2][1]
        self.assertTrue(has_serial_order([(increment, 2), (increment, UNKNOWN)], None, 2))
        self.assertFalse(has_serial_order([(increment, 1), (increment, 2)], None, 3))
        self.assertFalse(has_serial_order([(increment, 1), (increment, 1)], None, 1))

    async def test_random_programs_have_the_results_of_some_serial_order(self):
        faults = random.Random(SEED)

        def fault(seen):
            # A Redis command is not repeated, so it would fail.
            return None if "redis" in seen.target else faults.choice([None] * 4 + ["drop", 502])

        self.options["timeoutMs"] = 100_000
        await start_combining(self)
        self.proxy.before = self.proxy.after = fault
        for number in range(PROGRAMS):
            with self.subTest(seed=SEED, program=number):
                await self.check_program(random.Random(f"{SEED} {number}"), f"r/{number}/")
        self.assertGreater(self.proxy.count("POST", "calls/"), PROGRAMS // 2)

    async def check_program(self, draw, prefix):
        keys = [f"{prefix}{name}" for name in "abc"]
        program = [
            (key, *draw.choice(OPERATIONS)) for key in keys for _ in range(draw.randint(1, 5))
        ]
        draw.shuffle(program)

        steps = [{**call(key), "cancelable": draw.random() < 0.15} for key, call, _ in program]
        calls = self.start(*steps)
        for call, each in zip(calls, steps, strict=True):
            if each["cancelable"]:
                call.end()
        replies = await asyncio.gather(*calls)

        for key in keys:
            entry = await self.direct("GET", f"kv/{key}/")
            results = [
                (model, observed(reply))
                for (own, _, model), reply in zip(program, replies, strict=True)
                if own == key
            ]
            is_valid = has_serial_order(results, None, entry and entry["value"])
            self.assertTrue(is_valid, (key, entry, steps, replies))


class Counting:
    async def test_increments_count_once_while_responses_are_lost(self):
        self.options["timeoutMs"] = 600_000
        await start_combining(self)
        losses = random.Random(SEED)
        self.proxy.after = lambda seen: "drop" if losses.random() < 0.3 else None

        # Each wave finds enough free slots to be sent in lists.
        calls, pending = [], []
        while len(calls) < INCREMENTS:
            calls += self.start(*[step("increment", "r/total", 1)] * WAVE)
            pending += [call.reply for call in calls[-WAVE:]]
            while len(pending) > WAVE:
                first = asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
                await asyncio.wait_for(first, DEADLINE)
                pending = [reply for reply in pending if not reply.done()]

        counts = [(await self.gives(call))["value"] for call in calls]
        self.assertEqual(sorted(counts), list(range(1, INCREMENTS + 1)))
        self.assertEqual((await self.direct("GET", "kv/r/total/"))["value"], INCREMENTS)
        self.assertGreaterEqual(self.proxy.count("POST", "calls/"), INCREMENTS // WAVE)
