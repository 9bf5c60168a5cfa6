"""Traefik's Redis provider, which reloads its routes when it receives a keyspace notification."""

import socket
from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import urlsplit

from redis import Redis

from harness import DEADLINE, PATIENT_URL, URL, expect, wait_until, worker

TRAEFIK = f"""traefik --global.checkNewVersion=false --global.sendAnonymousUsage=false
    --providers.redis.endpoints={urlsplit(URL).netloc} --providers.providersThrottleDuration=100ms
    --ping.manualRouting=true --ping.entryPoint=web"""


def route(name):
    """Returns the keys of a route that Traefik answers itself, so the scenario needs no backend."""
    prefix = f"traefik/http/routers/{name}"
    return {f"{prefix}/rule": f"Path(`/{name}`)", f"{prefix}/service": "ping@internal"}


def status(port, name):
    with closing(HTTPConnection("127.0.0.1", port, timeout=DEADLINE)) as connection:
        try:
            connection.request("GET", f"/{name}")
        except ConnectionRefusedError:
            return None
        return connection.getresponse().status


def check(port):
    redis = Redis.from_url(PATIENT_URL)
    redis.mset(route("initial"))
    with worker(f"{TRAEFIK} --entryPoints.web.address=127.0.0.1:{port}"):
        wait_until("the initial route appears", lambda: status(port, "initial") == 200)
        wait_until("Traefik has subscribed", redis.pubsub_numpat)
        # Traefik reads all keys once more after subscribing, so it may find the first route without a notification.
        for name in ("first", "second"):
            expect(status(port, name), 404)
            redis.mset(route(name))
            wait_until("the added route appears", lambda name=name: status(port, name) == 200)
        expect(redis.delete(*route("first")), 2)
        wait_until("the deleted route disappears", lambda: status(port, "first") == 404)
        expect(status(port, "second"), 200)


if __name__ == "__main__":
    # This socket reserves the port. It never listens, so Traefik can bind to the same port.
    with socket.socket() as reservation:
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))
        check(reservation.getsockname()[1])
