"""Compares a consumer group with Valkey's or Redis's, with a short and a long pending list."""

from __future__ import annotations

import argparse
import selectors
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from resp_client import REPLY_SECONDS_MAX, connected, encode
from servers import Server, installed_peers, started

CONSUMERS = 50
BATCH = 1_000
ADD = f"for i = 1, {BATCH} do redis.call('XADD', KEYS[1], '*', 'f', '{'x' * 100}') end"


def read_command(consumer: int, count: int, key: str) -> tuple[str | int, ...]:
    return ("XREADGROUP", "GROUP", "g", consumer % CONSUMERS, "COUNT", count, "STREAMS", key, ">")


def fill(server: Server, key: str, pending: int, unread: int) -> None:
    with server.turn(), connected(server) as client:
        client.call("XGROUP", "CREATE", key, "g", 0, "MKSTREAM")
        for _ in range((pending + unread) // BATCH + 1):
            client.call("EVAL", ADD, 1, key)
        for batch in range(pending // BATCH):
            client.call(
                "EVAL", "redis.call(unpack(ARGV))", 1, key, *read_command(batch, BATCH, key)
            )


def consume(server: Server, key: str, messages: int) -> float:
    """Returns messages per second. Each consumer reads one message and then acknowledges it."""
    with server.turn(), selectors.DefaultSelector() as selector, ExitStack() as stack:
        start, reads, acknowledged = time.monotonic(), CONSUMERS, 0
        for consumer in range(CONSUMERS):
            connection = stack.enter_context(connected(server)).connection
            connection.settimeout(None)
            read = encode(read_command(consumer, 1, key))
            selector.register(connection, selectors.EVENT_READ, (connection, read))
            connection.sendall(read)
        acknowledge = encode(("XACK", key, "g", "")).removesuffix(b"$0\r\n\r\n")
        while acknowledged < messages:
            events = selector.select(REPLY_SECONDS_MAX)
            if not events:
                raise SystemExit(f"{server.name} stopped replying")
            for event, _ in events:
                connection, read = event.data
                reply = connection.recv(4096)
                if reply == b":1\r\n":
                    acknowledged += 1
                    if reads < messages:
                        reads += 1
                        connection.sendall(read)
                elif reply.endswith(b"x\r\n"):
                    connection.sendall(acknowledge + b"".join(reply.splitlines(True)[6:8]))
                else:
                    raise SystemExit(f"{server.name} replied with {reply!r}")
        return messages / (time.monotonic() - start)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--pending", type=int, nargs="+", default=[1_000, 1_000_000])
    parser.add_argument("--messages", type=int, default=10_000)
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    peers = installed_peers(["Valkey"]) or installed_peers(["Redis"])
    with started({"kvstore": str(options.binary.resolve()), **peers}) as servers:
        cases = [(server, pending) for pending in options.pending for server in servers]
        for server, pending in cases:
            fill(server, f"s{pending}", pending, options.messages * options.rounds)
        rounds = [
            [consume(server, f"s{pending}", options.messages) for server, pending in cases]
            for _ in range(options.rounds)
        ]
        for index, (server, pending) in enumerate(cases):
            rate = median(rates[index] for rates in rounds)
            memory = server.peak_memory_mib()
            print(f"{server.name}, {pending:,} pending: {rate:,.0f}/s, peak memory {memory} MiB")


if __name__ == "__main__":
    main()
