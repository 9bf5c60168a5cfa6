"""A minimal Redis client, for loading data and for commands that redis-benchmark cannot vary."""

from __future__ import annotations

import socket
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import BinaryIO

from servers import HOST, Server

Command = tuple[str | int, ...]

REPLY_SECONDS_MAX = 120
PIPELINE_BYTES = 128 << 10


@dataclass
class Client:
    connection: socket.socket
    replies: BinaryIO

    def call(self, *command: str | int) -> bytes:
        return self.send(encode(command))

    def send(self, request: bytes) -> bytes:
        self.connection.sendall(request)
        return self.read_reply()

    def pipeline(self, commands: Iterable[Command]) -> None:
        pending, count = bytearray(), 0
        for command in commands:
            pending += encode(command)
            count += 1
            if len(pending) >= PIPELINE_BYTES:
                self.flush(pending, count)
                pending, count = bytearray(), 0
        self.flush(pending, count)

    def flush(self, requests: bytearray, count: int) -> None:
        self.connection.sendall(requests)
        for _ in range(count):
            self.read_reply()

    def read_reply(self) -> bytes:
        """Returns the text of a reply, or the length of an array. Exits if it is an error."""
        line = self.replies.readline()
        kind, text = line[:1], line[1:-2]
        if kind in (b"", b"-"):
            raise SystemExit(f"A command failed: {text.decode() or 'the connection was closed'}")
        if kind == b"$" and int(text) >= 0:
            return self.replies.read(int(text) + 2)[:-2]
        if kind == b"*":
            for _ in range(int(text)):
                self.read_reply()
        return text


@contextmanager
def connected(server: Server) -> Iterator[Client]:
    with socket.create_connection((HOST, server.port), REPLY_SECONDS_MAX) as connection:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with connection.makefile("rb") as replies:
            yield Client(connection, replies)


def encode(command: Command) -> bytes:
    """Encodes a command whose arguments are ASCII."""
    words = "".join(f"${len(word)}\r\n{word}\r\n" for word in map(str, command))
    return f"*{len(command)}\r\n{words}".encode("ascii")
