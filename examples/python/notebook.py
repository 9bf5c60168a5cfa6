"""A DataFrame into the store, a document for each row, and back: `python notebook.py [ROWS]`."""

import sys

import numpy
import pandas

from kvstore_client import KvStore

kv = KvStore.from_env()

rows = int(sys.argv[1]) if len(sys.argv) > 1 else 50_000
random = numpy.random.default_rng(1)
orders = pandas.DataFrame(
    {
        "at": pandas.date_range("2026-01-01", periods=rows, freq="min"),
        "items": random.integers(1, 10, rows),
        "discount": numpy.where(random.random(rows) < 0.25, 0.1, numpy.nan),
    },
    index=[f"{number:06}" for number in range(rows)],
)

print(kv.put_many(orders, prefix="order:"), "rows stored")

back = pandas.DataFrame.from_dict({entry.key.removeprefix("order:"): entry.value for entry in kv.list(prefix="order:")}, orient="index")
print("the same rows came back:", back.astype(orders.dtypes).equals(orders))
