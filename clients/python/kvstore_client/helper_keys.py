"""Keeps the keys of caches, limiters and queues within the server's limit. The JavaScript client derives the same names."""

from __future__ import annotations

KEY_CHARS_MAX = 255
LEASE_SUFFIX = ":lease"
#: With the hash, this leaves room for the longest suffix, which is that of a queued job.
KEPT_CHARS = 160
FNV_OFFSET = 0x6C62272E07BB014262B821756295C58D
FNV_PRIME = 0x0000000001000000000000000000013B
FNV_MASK = (1 << 128) - 1


def fit_key(stem: str, suffix_chars: int) -> str:
    """Returns `stem` if a suffix of this length fits after it, and otherwise its first characters followed by its hash.

    The first characters remain so that the key stays within the prefixes of a token. The hash is 128-bit FNV-1a, because JavaScript has
    no built-in hash that is synchronous and available on every page.
    """
    if len(stem) + suffix_chars <= KEY_CHARS_MAX:
        return stem
    digest = FNV_OFFSET
    for byte in stem.encode():
        digest = ((digest ^ byte) * FNV_PRIME) & FNV_MASK
    return f"{stem[:KEPT_CHARS]}~{digest:032x}"


def cache_lease_key(key: str) -> str:
    """Returns the key of the lease under which a cached value is computed."""
    return fit_key(f"{key}", len(LEASE_SUFFIX)) + LEASE_SUFFIX


def check_cache_key(key: str) -> None:
    """Rejects a key that is also the lease of another cached value."""
    if isinstance(key, str) and key.endswith(LEASE_SUFFIX):
        raise ValueError(f"cached reserves keys that end in {LEASE_SUFFIX} for its leases; add a suffix to {key!r}")
