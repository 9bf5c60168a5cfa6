"""Values as programs have them: rows of pandas, times, and texts that were cut inside a character."""

from __future__ import annotations

from datetime import timedelta
from typing import Any
from uuid import UUID

import numpy
import pandas

from .servers import WithServer


class Values(WithServer):
    def stored(self, value: Any) -> Any:
        self.kv.put("value", value)
        entry = self.kv.get("value")
        return entry and entry.value

    def test_the_rows_of_a_dataframe_keep_their_types_and_missing_values_become_null(self) -> None:
        columns = {
            "id": [7, 8],
            "big": [2**53 + 1, 0],
            "price": [1.5, None],
            "at": pandas.to_datetime(["2026-01-02 03:04:05.000000006", None]),
            "stock": pandas.array([3, None], dtype="Int64"),
            "name": ["Zoë", None],
        }
        frame = pandas.DataFrame(columns).set_index("id")
        first = {"big": 2**53 + 1, "price": 1.5, "at": "2026-01-02T03:04:05.000000006", "stock": 3, "name": "Zoë"}
        second = {"big": 0, "price": None, "at": None, "stock": None, "name": None}
        self.assertEqual(self.kv.put_many(frame, prefix="row:"), 2)
        self.assertEqual({entry.key: entry.value for entry in self.kv.list(prefix="row:")}, {"row:7": first, "row:8": second})
        self.assertEqual([self.stored(frame.iloc[0].to_dict()), self.stored(frame.iloc[1])], [first, second])
        self.assertEqual(repr(self.stored(frame[["big", "price"]])[1]), "{'big': 0, 'price': None}")
        self.assertRaisesRegex(ValueError, "pass a pandas Series", self.stored, frame.iloc[1].to_dict())
        self.assertRaisesRegex(ValueError, "occurs twice", self.kv.put_many, pandas.concat([frame, frame]))
        self.assertRaisesRegex(ValueError, "several levels", self.kv.put_many, frame.set_index(["big", "name"]))

    def test_values_of_numpy_and_times_have_a_form_and_others_name_the_cure(self) -> None:
        times = numpy.array(["2026-01-02", "NaT"], dtype="datetime64[ns]")
        values = [numpy.int64(1), numpy.bool_(True), numpy.float32(0.5), numpy.eye(1), times, timedelta(minutes=-1.5), UUID(int=0)]
        forms = [1, True, 0.5, [[1.0]], ["2026-01-02T00:00:00.000000000", None], "-PT90S", str(UUID(int=0))]
        self.assertEqual(self.stored(values), forms)
        for value in (1j, {1}, numpy.timedelta64(1, "ns")):
            self.assertRaisesRegex(TypeError, "convert it", self.stored, value)

    def test_a_timedelta_is_a_time_to_live(self) -> None:
        ttl = timedelta(minutes=5)
        entries = [
            self.kv.put("ttl/document", {}, ttl=ttl),
            self.kv.put("ttl/bytes", b"", ttl=ttl - timedelta(milliseconds=1)),
            self.kv.increment("ttl/count", initial_ttl=ttl),
            self.kv.merge("ttl/document", {"a": 1}, ttl=ttl),
            self.kv.touch("ttl/bytes", ttl),
            *self.kv.batch([{"key": "ttl/item", "value": 1, "ttl": ttl}]),
        ]
        with self.kv.with_options(timeout=ttl).lease("ttl/lease", ttl=ttl, wait=ttl):
            entries.append(self.kv.get("ttl/lease"))
        for entry in entries:
            assert entry is not None and entry.expires_at is not None
            self.assertAlmostEqual(entry.expires_at - entry.updated_at, ttl, delta=timedelta(seconds=1))

    def test_half_a_character_is_named_in_a_key(self) -> None:
        half = "a\ud83c"
        calls: list[Any] = [
            lambda: self.kv.get(half),
            lambda: self.kv.get_many([half]),
            lambda: self.kv.batch([{"key": half, "value": 1}]),
            lambda: self.kv.count(prefix=half),
        ]
        for call in calls:
            self.assertRaisesRegex(ValueError, "unpaired surrogate", call)
