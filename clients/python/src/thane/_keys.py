"""Reading, writing and watching keys."""

import json
from base64 import b64decode
from collections.abc import Generator
from dataclasses import dataclass
from typing import Any, Literal

from ._errors import NotFoundError, UnavailableError
from ._transport import Backoff, Transport, duration, escape, to_bytes


@dataclass(frozen=True)
class Entry:
    """A key with its value. The value of a counter, set or map is its JSON form."""

    key: str
    value: bytes
    version: str
    """Pass this as `cas` to write only if the key has not changed."""


@dataclass(frozen=True)
class Change:
    """The new state of a watched key. If the key was deleted, `value` and `version` are None."""

    key: str
    value: bytes | None
    version: str | None


class Keys:
    """One key space: `Client.kv` or `Client.consistent`."""

    def __init__(self, transport: Transport, space: Literal["kv", "consistent"]) -> None:
        self._transport = transport
        self._space = space

    def get(self, key: str) -> Entry | None:
        """Read a key. Return None if it does not exist."""
        try:
            return _entry(self._transport.call("GET", self._path(key)))
        except NotFoundError:
            return None

    def list(self, prefix: str = "") -> list[Entry]:
        """Read all keys with a prefix."""
        return [_entry(document) for document in self._transport.call("GET", self._space, {"prefix": prefix})]

    def put(self, key: str, value: bytes | str, *, cas: str | None = None, ttl: float | None = None) -> None:
        """Write a key.

        With `cas`, raise `ConflictError` unless the key has that version. The version of a missing key is "0".
        With `ttl`, which only the store supports, the key expires after that many seconds.
        """
        query = {"cas": _condition(cas), "ttl": None if ttl is None else duration(ttl)}
        self._transport.call("PUT", self._path(key), query, to_bytes(value))

    def delete(self, key: str, *, cas: str | None = None) -> None:
        """Delete a key. With `cas`, raise `ConflictError` if the key has a different version."""
        self._transport.call("DELETE", self._path(key), {"cas": _condition(cas)})

    def watch(self, prefix: str = "") -> Generator[Change, None, None]:
        """Yield the keys with a prefix, and then each change. Intermediate values may be skipped.

        After a reconnection, only the differences are yielded, including deletions.
        """
        known: dict[str, Entry] = {}
        backoff = Backoff(f"the watch on {prefix!r}")
        while True:
            # The agent does not report what was deleted before a listing, so track the keys that the listing omits.
            unlisted, is_stale = set(known), False
            try:
                for document in self._transport.stream(self._space, {"prefix": prefix}):
                    if document.get("stale"):
                        is_stale = True
                    elif document.get("again"):
                        unlisted = set(known)
                    elif document.get("complete"):
                        if unlisted and is_stale:
                            raise UnavailableError("the agent is stale, and may be missing keys", "unavailable")
                        backoff.reset()
                        for key in sorted(unlisted):
                            del known[key]
                            yield Change(key, None, None)
                        unlisted.clear()
                    elif "key" in document:
                        key = document["key"]
                        unlisted.discard(key)
                        if document.get("gone"):
                            if known.pop(key, None):
                                yield Change(key, None, None)
                        elif (entry := _entry(document)) != known.get(key):
                            known[key] = entry
                            yield Change(key, entry.value, entry.version)
            except UnavailableError as error:
                backoff.sleep(error)

    def _path(self, key: str) -> str:
        return f"{self._space}/{escape(key)}"


def _condition(cas: str | None) -> str | None:
    # The store would treat an empty version as no condition at all.
    if cas == "":
        raise ValueError('cas is empty: pass the version of the key, or "0" for a new key')
    return cas


def _entry(document: Any) -> Entry:
    if "base64" in document:
        value = b64decode(document["base64"])
    elif "value" in document:
        value = document["value"].encode()
    else:
        typed = document.get("counter", document.get("set", document.get("map")))
        value = json.dumps(typed, ensure_ascii=False, separators=(",", ":")).encode()
    return Entry(document["key"], value, document["version"])
