"""Applies the rules to each client. `cargo test --workspace --tests clients::rules` runs this."""

from argument_rules import Arguments
from combining_rules import Combining
from command_rules import Commands
from fixture import RULES, ClientTest
from lease_rules import Leases
from retry_rules import Outages, Retries
from waiting_rules import Burst, Cancellation, Waiting


class Library(Arguments, Retries, Outages, Leases, Waiting):
    pass


class Threads(Library, ClientTest):
    client = "threads"


class Asyncio(Library, Cancellation, ClientTest):
    client = "asyncio"


class AsyncioGets(Combining, ClientTest):
    client = "asyncio"


class Fetch(Library, Cancellation, ClientTest):
    client = "fetch"


class FetchGets(Combining, ClientTest):
    client = "fetch"


class Node(Library, Cancellation, ClientTest):
    client = "node"


class NodeGets(Combining, ClientTest):
    client = "node"


class ThreadsBurst(Burst, ClientTest):
    client = "threads"


class AsyncioBurst(Burst, ClientTest):
    client = "asyncio"


class FetchBurst(Burst, ClientTest):
    client = "fetch"


class NodeBurst(Burst, ClientTest):
    client = "node"


class Rust(Retries, ClientTest):
    client = "rust"
    methods = [method for method in RULES["methods"] if "rust" in method]

    def is_sent_once(self, method):
        # The driver passes no idempotency keys, whereas `kvstore import` does.
        return method["call"] not in ("get", "getMany", "list")


class CommandLine(Commands, ClientTest):
    pass
