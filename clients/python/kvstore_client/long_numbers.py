"""Keeps the JSON numbers that a float would round, so that a read-modify-write stores them unchanged."""

from __future__ import annotations

import json
import os
from typing import Any, Callable
from weakref import WeakValueDictionary

#: A float holds every number with this many digits, unless its exponent is extreme.
FLOAT_DIGITS = 15


class LongNumber(float):
    """The nearest float to a JSON number, which prints and is stored as the original text. Arithmetic returns plain floats."""

    __slots__ = ("__weakref__", "_text")
    _text: str

    def __new__(cls, text: str | float) -> LongNumber:
        # Functions such as `statistics.mean` convert their result to the type of their input.
        if not isinstance(text, str):
            text = repr(float(text))

        number = super().__new__(cls, text)
        number._text = text
        _existing[id(number)] = number
        return number

    def __repr__(self) -> str:
        return self._text

    def __reduce__(self) -> tuple[Any, ...]:
        return LongNumber, (self._text,)


#: Documents are only searched for long numbers while one exists, because `json` cannot report a subclass of float.
_existing: WeakValueDictionary[int, LongNumber] = WeakValueDictionary()


def from_json(text: str) -> Any:
    return _DECODER.decode(text)


def encode_exactly(encoder: json.JSONEncoder, document: Any) -> str:
    """Serializes a document with the original text of each long number."""
    if not _existing:
        return encoder.encode(document)

    marker = os.urandom(16).hex()
    text = encoder.encode(_marked(document, marker, encoder.default))
    return text.replace(f'"{marker}', "").replace(f'{marker}"', "")


def _marked(value: Any, marker: str, form_of: Callable[[Any], Any]) -> Any:
    """Returns a copy in which each long number is a string between two markers."""
    if isinstance(value, LongNumber):
        return f"{marker}{value!r}{marker}"
    if value is None or isinstance(value, (str, int, float)):
        return value
    if isinstance(value, dict):
        return {name: _marked(member, marker, form_of) for name, member in value.items()}
    if isinstance(value, (list, tuple)):
        return [_marked(item, marker, form_of) for item in value]
    return _marked(form_of(value), marker, form_of)


def _float_of(text: str) -> float:
    number = float(text)
    if len(text) <= FLOAT_DIGITS and 1e-300 < abs(number) < 1e300:
        return number

    printed = repr(number)
    if printed == text or _significant_digits(printed) == _significant_digits(text):
        return number
    return LongNumber(text)


def _significant_digits(text: str) -> str:
    return text.lower().partition("e")[0].replace(".", "").strip("-0")


_DECODER = json.JSONDecoder(parse_float=_float_of)
