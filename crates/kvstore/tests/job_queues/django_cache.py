"""Django's cache writes more than the volume holds, while Celery runs jobs in another database."""

import os

from celery import Celery
from django.conf import settings

from harness import DEADLINE, URL, expect, worker

PAGES = 1400
PAGE_BYTES = 512 * 1024
TIMEOUTS = {"socket_timeout": DEADLINE, "socket_connect_timeout": DEADLINE}

app = Celery("django_cache", broker=f"{URL}/0", backend=f"{URL}/0")
app.conf.update(broker_transport_options=TIMEOUTS, redis_socket_timeout=DEADLINE)


@app.task(name="confirm")
def confirm(order):
    return f"order {order}"


def main():
    backend = "django.core.cache.backends.redis.RedisCache"
    default = {"BACKEND": backend, "LOCATION": f"{URL}/1", "TIMEOUT": None, "OPTIONS": TIMEOUTS}
    settings.configure(CACHES={"default": default})
    from django.core.cache import cache

    orders = {}
    with worker("celery --app django_cache worker --pool solo --loglevel warning"):
        for number in range(PAGES):
            page = os.urandom(PAGE_BYTES)
            cache.set(f"page:{number}", page)
            if number % 10 == 0:
                orders[number] = confirm.delay(number)
        for number, result in orders.items():
            expect(result.get(timeout=DEADLINE), f"order {number}")

    assert cache.get(f"page:{PAGES - 1}") == page
    expect(cache.get("page:0"), None)
    assert all(cache.has_key(f"page:{number}") for number in range(PAGES - 100, PAGES))


if __name__ == "__main__":
    main()
