"""Every transport copes with the same unusual networks and programs."""

import socket

from drivers import TWO_ADDRESSES
from fixture import TOKEN, step


class Networks:
    def start_at(self, host, *steps, port=None):
        url = f"http://{host}:{port or self.proxy.port}"
        return self.driver.start({"url": url, "options": {"token": TOKEN, **self.options}}, steps)

    async def test_a_dead_first_address_does_not_use_up_the_timeout(self):
        # A listener whose queue is full ignores further attempts to connect.
        dead = self.enterContext(socket.create_server(("127.0.0.2", self.proxy.port), backlog=0))
        self.enterContext(socket.create_connection(dead.getsockname()))

        self.options = {"timeoutMs": 600_000, "retries": 0}
        [call] = self.start_at(TWO_ADDRESSES, step("get", "r/text", default=None))
        self.assertEqual(await self.gives(call), "old")

    async def test_a_missing_server_is_reported_once_while_the_client_retries(self):
        closed = self.enterContext(socket.socket())
        closed.bind(("127.0.0.1", 0))
        port = closed.getsockname()[1]

        self.options = {"retries": 2}
        steps = [step("get", "r/text"), step("put", "r/text", 1)] * 2
        for call in self.start_at("127.0.0.1", *steps, port=port):
            error = await self.fails(call, code="unreachable")
            self.assertIn(error.get("outcome"), (None, "not_applied"))
        [warning] = await self.gives(step("warnings"))
        self.assertIn(f"127.0.0.1:{port}", warning)

    async def test_an_outage_of_a_server_that_has_responded_is_not_reported(self):
        self.proxy.before = lambda seen: None if self.proxy.seen[1:] else "drop"
        await self.gives(step("get", "r/text"))
        self.assertEqual(await self.gives(step("warnings")), [])


class OwnConnections:
    """`fetch` lets no client choose its connections or addresses, so it cannot keep these rules."""

    async def test_a_connection_that_was_idle_while_the_program_blocked_is_not_used(self):
        await self.gives(step("get", "r/text"))
        [call] = self.start({**step("block", 6500, ["INCR", "r/count"]), "held": True})
        await self.until(lambda: call.is_working)
        self.proxy.seen[0].connection.close()
        self.assertEqual(await self.gives(call), 2)

    async def test_a_lease_is_renewed_while_its_work_occupies_all_threads(self):
        [lease] = self.start_at("localhost", {**step("lease", "r/lock", ttl=6), "held": True})
        await self.until(lambda: lease.is_working)
        await self.gives(step("occupyThreads"))

        # The renewal needs a new connection, and so the address of the host.
        self.proxy.seen[0].connection.close()
        await self.until(lambda: self.proxy.count("PATCH") > 1 or lease.reply.done())
        lease.end()
        self.assertEqual(await self.gives(lease), "done")
