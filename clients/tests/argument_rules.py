"""Every argument takes effect or is refused, and an absent option is never taken literally."""

from fault_proxy import first_attempts
from fixture import RULES, stable, step


def having(method, options):
    return {**method, "options": {**method.get("options", {}), **options}}


class Arguments:
    async def effect(self, method):
        await self.reset()
        result = await self.gives(method)
        written = [stable(seen.target.split("%3A")[0]) for seen in self.proxy.seen if seen.is_write]
        return result, written, await self.state()

    async def test_null_is_the_same_as_an_omitted_option(self):
        for method in RULES["methods"]:
            is_helper = method["call"] in ("live", "lease", "cached", "hit", "work")
            nulls = dict.fromkeys(method.get("optional", []) + ([] if is_helper else ["timeoutMs"]))
            with self.subTest(method["call"]):
                self.assertEqual(
                    await self.effect(having(method, nulls)), await self.effect(method)
                )

    async def test_null_selects_the_default_of_a_client_option(self):
        for name in RULES["clientOptions"]:
            with self.subTest(name):
                self.options, self.proxy.before = {name: None}, first_attempts(502)
                self.assertEqual((await self.gives(step("get", "r/text")))["value"], "old")

    async def test_an_unknown_option_is_refused(self):
        for method in RULES["methods"]:
            with self.subTest(method["call"]):
                await self.fails(having(method, {"ifAbsnet": True}), name="TypeError")
        self.assertEqual(self.proxy.seen, [])

    async def test_an_argument_takes_effect_or_is_refused(self):
        for case in RULES["arguments"]:
            with self.subTest(case):
                await self.reset()
                if "expiring" in case:
                    await self.direct("PUT", "kv/r/new/", {"value": 1, "ttl": 600})
                before = await self.state()
                call = step("batch", [case["item"]]) if "item" in case else case
                if "fails" in case:
                    self.assertRegex((await self.fails(call))["name"], case["fails"])
                    self.assertEqual(await self.state(), before)
                elif "gives" in case:
                    self.assertEqual(await self.gives(call), case["gives"])
                else:
                    await self.gives(call)
                    entry = stable(await self.direct("GET", "kv/r/new/"))
                    self.assertEqual(
                        {name: entry.get(name) for name in case["stores"]}, case["stores"]
                    )
