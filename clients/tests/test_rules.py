"""Applies the rules to each client. `cargo test --workspace --tests clients::rules` runs this."""

from argument_rules import Arguments
from combining_rules import Combining
from command_rules import Commands
from fixture import RULES, ClientTest
from lease_rules import Leases
from network_rules import Networks, OwnConnections
from program_rules import Counting, Programs
from retry_rules import Outages, Retries
from sharing_rules import Sharing
from waiting_rules import Burst, Cancellation, Waiting


class Library(Arguments, Retries, Outages, Leases, Waiting, Networks):
    pass


class Threads(Library, OwnConnections, ClientTest):
    client = "threads"


class Asyncio(Library, Cancellation, OwnConnections, ClientTest):
    client = "asyncio"


class AsyncioGets(Combining, ClientTest):
    client = "asyncio"


class Fetch(Library, Cancellation, ClientTest):
    client = "fetch"


class FetchGets(Combining, ClientTest):
    client = "fetch"


class Node(Library, Cancellation, OwnConnections, ClientTest):
    client = "node"


class NodeGets(Combining, ClientTest):
    client = "node"


class AsyncioCalls(Sharing, Programs, ClientTest):
    client = "asyncio"


class AsyncioCounting(Counting, ClientTest):
    client = "asyncio"


class NodeCalls(Sharing, Programs, ClientTest):
    client = "node"


class NodeCounting(Counting, ClientTest):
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
