"""Reading, writing and watching keys."""

import json
from base64 import b64decode, b64encode
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any

from ._errors import InDoubtError, NotFoundError, ThaneError, UnavailableError
from ._runtime import now
from ._streams import Stream, Watch
from ._transport import Backoff, Transport, duration, escape, to_bytes

# The routes of the two key spaces.
STORE = "kv"
CONSISTENT = "consistent"


@dataclass(frozen=True)
class Entry:
    """A key with its value. The value of a counter, set or map is its JSON form."""

    key: str
    value: bytes
    version: str
    """Pass this as `cas` to write only if the key has not changed."""
    age: float = field(default=0.0, compare=False, repr=False)
    """The seconds since the agent's replica was last current, or 0 if it is current."""


class Entries(list[Entry]):
    """A list of keys, which has an `age` even if it is empty."""

    age = 0.0


@dataclass(frozen=True)
class Change:
    """The new state of a watched key. If the key was deleted, `value` and `version` are None."""

    key: str
    value: bytes | None
    version: str | None


@dataclass(frozen=True)
class Put:
    """An edit that writes a key. With `cas`, the key must have that version."""

    key: str
    value: bytes | str
    cas: str | None = None


@dataclass(frozen=True)
class Delete:
    """An edit that deletes a key. With `cas`, the key must have that version."""

    key: str
    cas: str | None = None


@dataclass(frozen=True)
class DeleteTree:
    """An edit that deletes all keys with a prefix."""

    prefix: str


@dataclass(frozen=True)
class Check:
    """An edit that only requires a key to have a version. The version of a missing key is "0"."""

    key: str
    version: str


Edit = Put | Delete | DeleteTree | Check


class Keys:
    """One key space: `Client.keys`, `Client.store` or `Client.consistent`."""

    def __init__(self, transport: Transport, space: str | Callable[[Transport], Awaitable[str]]) -> None:
        self._transport = transport
        self._space = space

    async def get(self, key: str, *, stale: bool = False) -> Entry | None:
        """Read a key. Return None if it does not exist. With `stale`, read the agent's replica, without a quorum."""
        try:
            document, age = await self._read(f"/{escape(key)}", {}, stale=stale)
        except NotFoundError:
            return None
        return _entry(document, age)

    async def list(self, prefix: str = "", *, stale: bool = False) -> Entries:
        """Read all keys with a prefix. With `stale`, read the agent's replica, without a quorum."""
        documents, age = await self._read("", {"prefix": prefix}, stale=stale)
        entries = Entries(_entry(document, age) for document in documents)
        entries.age = age
        return entries

    async def put(
        self,
        key: str,
        value: bytes | str,
        *,
        cas: str | None = None,
        local_cas: str | None = None,
        ttl: float | None = None,
    ) -> None:
        """Write a key.

        With `cas`, raise `ConflictError` unless the key has that version. The version of a missing key is "0".
        The store has `local_cas` instead, which compares only the agent's copy: another agent's write can succeed too.
        With `ttl`, which only the store supports, the key expires after that many seconds.
        """
        query = {"cas": _condition(cas), "local_cas": _condition(local_cas)}
        query["ttl"] = None if ttl is None else duration(ttl)
        body = to_bytes(value)
        await self._transport.call("PUT", await self._path(key), query, body)

    async def delete(self, key: str, *, cas: str | None = None, local_cas: str | None = None) -> bool:
        """Delete a key. With `cas` or `local_cas`, as for `put`, raise `ConflictError` unless it has that version.

        Return whether this call deleted the key.
        """
        query = {"cas": _condition(cas), "local_cas": _condition(local_cas)}
        path = await self._path(key)
        _, headers = await self._transport.exchange("DELETE", path, query, b"", self._transport.timeout)
        if "x-thane-deleted" not in headers:
            message = "the key is gone, but the response does not say whether it existed"
            raise InDoubtError(f"{message}; a proxy may have removed X-Thane-Deleted", "in-doubt")
        return headers["x-thane-deleted"] == "true"

    async def count(self, key: str, by: int = 1) -> int:
        """Add to a counter, and return its total on this agent. Only the store has counters."""
        if await self._route(self._transport) != STORE:
            raise ThaneError("consistent keys have no counters: use Client.store", "invalid")
        counted = await self._transport.call("POST", await self._path(key), {"by": str(by)})
        return int(counted["counter"])

    def watch(
        self,
        prefix: str = "",
        *,
        stale: bool = False,
        on_ready: Callable[[], object] | None = None,
        on_age: Callable[[float], object] | None = None,
    ) -> Stream[Change]:
        """Yield the keys with a prefix, and then each change. Intermediate values may be skipped.

        After a reconnection, only the differences are yielded, including deletions. With `stale`, the watch needs no
        quorum.

        The callbacks run while the loop waits for a change. `on_ready` is called once, after the initial keys.
        `on_age`, which requires consistent keys, receives the age of the data in seconds: at the start, repeatedly
        while the agent is stale or down, and 0 when it is current again.
        """
        return Watch(self._transport, repr(prefix), _Watcher(self, prefix, stale, on_ready, on_age).follow)

    async def _read(self, suffix: str, query: dict[str, str], *, stale: bool) -> tuple[Any, float]:
        route = await self._route(self._transport)
        if stale and route == CONSISTENT:
            query["stale"] = "true"
        document, headers = await self._transport.exchange("GET", route + suffix, query, b"", self._transport.timeout)
        return document, int(headers.get("x-thane-stale-ms", 0)) / 1000

    async def _route(self, transport: Transport) -> str:
        return self._space if isinstance(self._space, str) else await self._space(transport)

    async def _path(self, key: str) -> str:
        return f"{await self._route(self._transport)}/{escape(key)}"


@dataclass
class _Watcher:
    """Turns repeated listings into changes."""

    keys: Keys
    prefix: str
    stale: bool
    on_ready: Callable[[], object] | None
    on_age: Callable[[float], object] | None
    known: dict[str, Entry] = field(default_factory=dict)
    has_age: bool = False
    stale_since: float | None = None

    async def follow(self, transport: Transport, backoff: Backoff) -> AsyncIterator[Change]:
        route = await self.keys._route(transport)
        if self.on_age and route == STORE:
            raise ThaneError("a watch of the store cannot report its age: use Client.consistent", "invalid")
        query = {"prefix": self.prefix, "age": "true" if self.on_age else None}
        if self.stale and route == CONSISTENT:
            query["stale"] = "true"
        # The agent does not report what was deleted before a listing, so track the keys that the listing omits.
        unlisted = set(self.known)
        try:
            with await transport.stream(route, query) as events:
                while True:
                    document = await events.next()
                    if document.get("complete"):
                        if unlisted and events.is_stale and route == STORE:
                            raise UnavailableError("the agent is stale, and may be missing keys", "unavailable")
                        backoff.reset()
                    for change in self._apply(document, unlisted):
                        yield change
        except UnavailableError:
            if self.on_age and self.has_age:
                self.stale_since = self.stale_since or now()
                self.on_age(now() - self.stale_since)
            raise

    def _apply(self, document: Any, unlisted: set[str]) -> Iterator[Change]:
        if document.get("again"):
            unlisted.update(self.known)
        elif document.get("complete"):
            for key in sorted(unlisted):
                del self.known[key]
                yield Change(key, None, None)
            unlisted.clear()
            if on_ready := self.on_ready:
                self.on_ready = None
                on_ready()
        elif "key" in document:
            key = document["key"]
            unlisted.discard(key)
            if document.get("gone"):
                if self.known.pop(key, None):
                    yield Change(key, None, None)
            elif (entry := _entry(document)) != self.known.get(key):
                self.known[key] = entry
                yield Change(key, entry.value, entry.version)
        elif "stale_ms" in document and self.on_age:
            age = document["stale_ms"] / 1000
            self.has_age = True
            self.stale_since = now() - age if age else None
            self.on_age(age)


class KeySetting:
    """The agent's `kv` setting, which is read once."""

    def __init__(self) -> None:
        self._space: str | None = None

    async def space(self, transport: Transport) -> str:
        if self._space is None:
            spaces = await transport.call("GET", "key-spaces")
            self._space = STORE if spaces["default"] == "store" else CONSISTENT
        return self._space


async def transact(transport: Transport, edits: Iterable[Edit], *guards: dict[str, str]) -> dict[str, str]:
    body = json.dumps([*guards, *map(_edit, edits)]).encode()
    return {written["key"]: written["version"] for written in await transport.call("POST", CONSISTENT, body=body)}


def _edit(edit: Edit) -> dict[str, str]:
    if isinstance(edit, Check):
        _condition(edit.version)
        return {"action": "check", "key": edit.key, "cas": edit.version}
    if isinstance(edit, DeleteTree):
        return {"action": "delete-tree", "key": edit.prefix}
    document = {"action": "delete", "key": edit.key}
    if isinstance(edit, Put):
        document |= {"action": "put", "base64": b64encode(to_bytes(edit.value)).decode()}
    if (cas := _condition(edit.cas)) is not None:
        document["cas"] = cas
    return document


def _condition(cas: str | None) -> str | None:
    # The store would treat an empty version as no condition at all.
    if cas == "":
        raise ValueError('cas is empty: pass the version of the key, or "0" for a new key')
    return cas


def _entry(document: Any, age: float = 0.0) -> Entry:
    if "base64" in document:
        value = b64decode(document["base64"])
    elif "value" in document:
        value = document["value"].encode()
    else:
        typed = document.get("counter", document.get("set", document.get("map")))
        value = json.dumps(typed, ensure_ascii=False, separators=(",", ":")).encode()
    return Entry(document["key"], value, document["version"], age)
