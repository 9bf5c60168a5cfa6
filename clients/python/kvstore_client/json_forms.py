"""Serializes types that `json` does not support. Pydantic, NumPy and pandas are recognized without importing them."""

from __future__ import annotations

import json
import math
from collections.abc import Iterable, Mapping
from dataclasses import fields, is_dataclass
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from typing import Any
from uuid import UUID

from .long_numbers import encode_exactly


def to_json(document: Any) -> str:
    """Serializes a value as JSON, or raises TypeError or ValueError."""
    try:
        text = encode_exactly(_ENCODER, document)
    except ValueError as error:
        if "Out of range float" not in str(error):
            raise
        advice = "use None, or pass a pandas Series or DataFrame directly, so that its missing values become null"
        raise ValueError(f"JSON cannot represent NaN or infinity; {advice}") from None
    check_whole(text)
    return text


def check_whole(text: object) -> None:
    """Rejects a string with a surrogate, which UTF-8 cannot represent."""
    if not isinstance(text, str) or text.isascii():
        return
    try:
        text.encode()
    except UnicodeEncodeError as error:
        context = text[max(error.start - 40, 0) : error.start + 40]
        raise ValueError(f"{context!r} contains an unpaired surrogate or bytes that are not UTF-8; store such data as bytes") from None


def pairs_of(values: Any) -> Iterable[tuple[Any, Any]]:
    """Returns the names and values of a mapping, pairs, a Series or a DataFrame. The index supplies the names of the last two."""
    if _is(values, "pandas", "DataFrame"):
        return zip(_labels(values.index), _form(values))
    if _is(values, "pandas", "Series"):
        return _form(values).items()  # type: ignore[no-any-return]
    return dict(values).items()


def _form(value: Any) -> Any:
    if _is(value, "pandas", "NaTType") or _is(value, "pandas", "NAType"):
        return None
    if isinstance(value, (date, time)):
        return value.isoformat()
    if isinstance(value, timedelta):
        seconds = f"{abs(value.total_seconds()):f}".rstrip("0").rstrip(".")
        return f"{'-' if value < timedelta() else ''}PT{seconds}S"
    # A Decimal becomes a string, because a JSON number would be read back as a float and lose digits.
    if isinstance(value, (UUID, Decimal)):
        return str(value)
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, Mapping):
        return dict(value)
    if _is(value, "pydantic", "BaseModel"):
        # A model validates its input by alias. Pydantic 1 has no `model_dump`.
        return value.model_dump(mode="json", by_alias=True) if hasattr(value, "model_dump") else json.loads(value.json(by_alias=True))
    if is_dataclass(type(value)):
        return {field.name: getattr(value, field.name) for field in fields(value)}
    if _is(value, "pandas", "DataFrame"):
        # By columns, since a row as a Series has one type for all: whole numbers would become floats.
        columns = [[_cell(cell) for cell in column] for _, column in value.items()]
        names = _labels(value.columns)
        return [dict(zip(names, row)) for row in zip(*columns)] if columns else [{} for _ in value.index]
    if _is(value, "pandas", "Series"):
        return dict(zip(_labels(value.index), map(_cell, value)))
    if _is(value, "numpy", "datetime64"):
        return None if str(value) == "NaT" else str(value)
    if _is(value, "numpy", "ndarray"):
        # `tolist` would make bare numbers of times.
        return value.tolist() if value.dtype.kind not in "mM" else list(value)
    if _is(value, "numpy", "generic") and value.dtype.kind in "biuf":
        return float(value) if value.dtype.kind == "f" else value.item()
    raise TypeError(f"Object of type {type(value).__name__} is not JSON serializable; convert it with str(), float() or list()")


_ENCODER = json.JSONEncoder(allow_nan=False, ensure_ascii=False, separators=(",", ":"), default=_form)


def _cell(cell: Any) -> Any:
    is_float = isinstance(cell, float) or _is(cell, "numpy", "floating")
    return None if is_float and math.isnan(cell) else cell


def _labels(index: Any) -> list[str]:
    if index.nlevels > 1 or index.hasnans:
        raise ValueError("the labels have several levels, or some are missing; give each row a single label, for example with set_index()")
    labels = [label.isoformat() if isinstance(label, date) else str(label) for label in index]
    if len(set(labels)) < len(labels):
        raise ValueError("a label occurs twice, and one value would replace the other; make them unique, for example with reset_index()")
    return labels


def _is(value: Any, package: str, name: str) -> bool:
    kind: type = type(value)
    return (package, name) in _ancestors(kind)


@lru_cache(maxsize=256)
def _ancestors(kind: type) -> set[tuple[str, str]]:
    return {(ancestor.__module__.partition(".")[0], ancestor.__name__) for ancestor in kind.__mro__}
