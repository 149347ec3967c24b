"""Reading, writing and watching keys."""

import json
from base64 import b64decode, b64encode
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from dataclasses import dataclass
from functools import partial
from typing import Any

from ._errors import ClosedError, NotFoundError, ThaneError, UnavailableError
from ._streams import Stream, Watch
from ._transport import Backoff, Transport, duration, escape, log, to_bytes

# The routes of the two key spaces.
STORE = "kv"
CONSISTENT = "consistent"

_KV_WARNING = (
    "Client.kv is deprecated: it uses the store, but 'thane kv' uses the consistent keys on this agent. "
    "Use Client.keys to see the same keys, or Client.store to stay with the store."
)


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


@dataclass(frozen=True)
class Put:
    """An edit that writes a key. With `cas`, the key must have that version."""

    key: str
    value: bytes | str
    cas: str | None = None


@dataclass(frozen=True)
class Delete:
    """An edit that deletes a key. With `cas`, the key must have that version or be missing."""

    key: str
    cas: str | None = None


@dataclass(frozen=True)
class DeleteTree:
    """An edit that deletes all keys with a prefix."""

    prefix: str


Edit = Put | Delete | DeleteTree


class Keys:
    """One key space: `Client.keys`, `Client.store` or `Client.consistent`."""

    def __init__(self, transport: Transport, space: str | Callable[[Transport], Awaitable[str]]) -> None:
        self._transport = transport
        self._space = space

    async def get(self, key: str) -> Entry | None:
        """Read a key. Return None if it does not exist."""
        path = await self._path(key)
        try:
            return _entry(await self._transport.call("GET", path))
        except NotFoundError:
            return None

    async def list(self, prefix: str = "") -> list[Entry]:
        """Read all keys with a prefix."""
        documents = await self._transport.call("GET", await self._route(self._transport), {"prefix": prefix})
        return [_entry(document) for document in documents]

    async def put(self, key: str, value: bytes | str, *, cas: str | None = None, ttl: float | None = None) -> None:
        """Write a key.

        With `cas`, raise `ConflictError` unless the key has that version. The version of a missing key is "0".
        With `ttl`, which only the store supports, the key expires after that many seconds.
        """
        query = {"cas": _condition(cas), "ttl": None if ttl is None else duration(ttl)}
        body = to_bytes(value)
        await self._transport.call("PUT", await self._path(key), query, body)

    async def delete(self, key: str, *, cas: str | None = None) -> None:
        """Delete a key. With `cas`, raise `ConflictError` if the key has a different version."""
        query = {"cas": _condition(cas)}
        await self._transport.call("DELETE", await self._path(key), query)

    def watch(self, prefix: str = "") -> Stream[Change]:
        """Yield the keys with a prefix, and then each change. Intermediate values may be skipped.

        After a reconnection, only the differences are yielded, including deletions.
        """
        return Watch(self._transport, repr(prefix), partial(self._follow, prefix, {}))

    async def _follow(
        self, prefix: str, known: dict[str, Entry], transport: Transport, backoff: Backoff
    ) -> AsyncIterator[Change]:
        # The agent does not report what was deleted before a listing, so track the keys that the listing omits.
        unlisted = set(known)
        with await transport.stream(await self._route(transport), {"prefix": prefix}) as events:
            while True:
                document = await events.next()
                if document.get("again"):
                    unlisted = set(known)
                elif document.get("complete"):
                    if unlisted and events.is_stale:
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

    async def _route(self, transport: Transport) -> str:
        return self._space if isinstance(self._space, str) else await self._space(transport)

    async def _path(self, key: str) -> str:
        return f"{await self._route(self._transport)}/{escape(key)}"


class KeySetting:
    """The agent's `kv` setting, which is read once."""

    def __init__(self) -> None:
        self._space: str | None = None
        self._is_checked = False

    async def space(self, transport: Transport) -> str:
        self._space = self._space or await _read_setting(transport)
        return self._space

    async def store(self, transport: Transport) -> str:
        """Return the store's route, and warn once if the agent uses the other key space."""
        if not self._is_checked:
            self._is_checked = True
            try:
                if await self.space(transport) == CONSISTENT:
                    log.warning(_KV_WARNING)
            except ThaneError as error:
                # The warning must not make a request fail.
                self._is_checked = not isinstance(error, UnavailableError)
        return STORE


async def _read_setting(transport: Transport) -> str:
    try:
        return STORE if (await transport.call("GET", "key-spaces"))["default"] == "store" else CONSISTENT
    except ThaneError as error:
        if error.kind != "invalid":  # The kind of a 404 for an unknown route.
            raise
    return await _infer_setting(transport)


async def _infer_setting(transport: Transport) -> str:
    """The fallback for agents without the key-spaces route, such as 0.1.1."""
    # Consul's sessions exist only if /v1/kv has the consistent keys. This request needs no permission and no quorum.
    try:
        await transport.call("GET", "/v1/session/info/")
    except NotFoundError:
        pass
    except ThaneError as error:
        if error.kind == "disabled":
            return STORE
        raise
    # `http_kv`, which -dev sets, has the same effect but leaves 'thane kv' on the store. Only the web UI's stream
    # tells the two apart. If it is denied, assume `kv`, which `thane init` writes.
    try:
        with await transport.stream("ui/events") as events:
            return STORE if (await events.next()).get("agent", {}).get("key_space") == "store" else CONSISTENT
    except (UnavailableError, ClosedError):
        raise
    except ThaneError:
        return CONSISTENT


async def transact(transport: Transport, edits: Iterable[Edit]) -> dict[str, str]:
    body = json.dumps([_edit(edit) for edit in edits]).encode()
    return {written["key"]: written["version"] for written in await transport.call("POST", CONSISTENT, body=body)}


def _edit(edit: Edit) -> dict[str, str]:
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


def _entry(document: Any) -> Entry:
    if "base64" in document:
        value = b64decode(document["base64"])
    elif "value" in document:
        value = document["value"].encode()
    else:
        typed = document.get("counter", document.get("set", document.get("map")))
        value = json.dumps(typed, ensure_ascii=False, separators=(",", ":")).encode()
    return Entry(document["key"], value, document["version"])
