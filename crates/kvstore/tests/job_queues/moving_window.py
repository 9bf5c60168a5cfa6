"""The moving window of limits, which keeps the times of recent hits in a list."""

from concurrent.futures import ThreadPoolExecutor

from limits import parse, storage, strategies

from harness import PATIENT_URL, expect, wait_until

limiter = strategies.MovingWindowRateLimiter(storage.storage_from_string(PATIENT_URL))

hourly = parse("150/hour")
with ThreadPoolExecutor(4) as pool:
    expect(sum(pool.map(lambda _: limiter.hit(hourly, "ada"), range(200))), 150)
expect(limiter.get_window_stats(hourly, "ada").remaining, 0)
expect([limiter.hit(hourly, "grace", cost=100) for _ in range(2)], [True, False])
expect(limiter.get_window_stats(hourly, "grace").remaining, 50)
limiter.clear(hourly, "ada")
expect(limiter.test(hourly, "ada"), True)

brief = parse("1/second")
expect(limiter.hit(brief, "ada"), True)
wait_until("the window has moved", lambda: limiter.hit(brief, "ada"))
