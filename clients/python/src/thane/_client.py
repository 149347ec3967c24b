"""The client, as coroutines."""

import os
import ssl
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from pathlib import Path
from typing import ClassVar

from ._cursor import Position
from ._keys import CONSISTENT, STORE, Edit, Keys, KeySetting, transact
from ._locks import Holder, Lock, acquire, follow_holder, read_holder
from ._members import Member, follow_members, list_members, member_filter
from ._opening import Opening
from ._runtime import Asyncio, Runtime
from ._services import Services
from ._settings import Settings
from ._streams import Stream, Watch
from ._topics import Gap, Message, Subscription, log_gap, publish_many
from ._transport import Transport, escape, to_bytes


class Client:
    """Like `thane.Client`, but for asyncio. Every call can be canceled. A canceled write may still take effect."""

    keys: Keys
    """The keys that `thane kv` uses: `store` or `consistent`, depending on the agent's `kv` setting."""
    store: Keys
    """The eventually consistent store."""
    consistent: Keys
    """The strongly consistent keys, which require voters."""
    services: Services

    _runtime: ClassVar[type[Runtime]] = Asyncio

    def __init__(
        self,
        address: str | None = None,
        token: str | None = None,
        *,
        timeout: float = 30.0,
        ca_file: str | os.PathLike[str] | None = None,
        ssl_context: ssl.SSLContext | None = None,
        server_name: str | None = None,
    ) -> None:
        settings = Settings(address, token, ca_file, ssl_context, server_name)
        self._transport = Transport(settings, timeout, self._runtime(), self._runtime())
        self._key_setting = KeySetting()
        self.keys = Keys(self._transport, self._key_setting.space)
        self.store = Keys(self._transport, STORE)
        self.consistent = Keys(self._transport, CONSISTENT)
        self.services = Services(self._transport)

    def close(self) -> None:
        """End all watches and subscriptions, and close idle connections. Any thread or signal handler may call this.

        From now on, `lock` and `services.register` raise `ClosedError`, even if they are already waiting. Existing
        locks and registrations stay in effect, and single requests still work, so that their owners can finish.
        """
        self._transport.closing.stop()
        self._transport.pool.clear()

    async def __aenter__(self) -> "Client":
        return self

    async def __aexit__(self, *exception: object) -> None:
        self.close()

    async def members(
        self, *, name: str | None = None, status: str | None = None, tags: Mapping[str, str] | None = None
    ) -> list[Member]:
        """List the members, sorted by name. The filters are regular expressions."""
        return await list_members(self._transport, member_filter(name, status, tags))

    def watch_members(
        self, *, name: str | None = None, status: str | None = None, tags: Mapping[str, str] | None = None
    ) -> Stream[list[Member]]:
        """Yield the result of `members`, now and after each change."""
        return Watch(self._transport, "the members", partial(follow_members, member_filter(name, status, tags)))

    async def transact(self, edits: Iterable[Edit]) -> dict[str, str]:
        """Apply up to 64 edits to the consistent keys, all or none. Return the new version of each written key.

        Raise `ConflictError` if a key does not have the version in its `cas`.
        """
        return await transact(self._transport, edits)

    async def create_topic(self, /, topic: str, **settings: str | int) -> None:
        """Create a topic, unless it exists with the same settings.

        Settings are named after the flags of `thane topics create`, such as `order="total"` or `keep_age="1h"`.
        """
        query = {name.replace("_", "-"): str(value) for name, value in settings.items()}
        await self._transport.call("PUT", f"topics/{escape(topic)}", query)

    async def publish(self, topic: str, payload: bytes | str) -> None:
        """Publish a message to an existing topic. Repeating the call after an `InDoubtError` may duplicate it."""
        await self._transport.call("POST", f"topics/{escape(topic)}/messages", body=to_bytes(payload))

    async def publish_many(self, topic: str, payloads: Iterable[bytes | str]) -> None:
        """Publish messages to an existing topic, in order and in one request. An empty list sends nothing.

        The request may have 8 MiB, which is just under 6 MiB of large payloads. If it is larger, raise `ThaneError` and
        publish nothing. After an `InDoubtError`, any number of the messages may have been published.
        """
        await publish_many(self._transport, topic, payloads)

    def subscribe(
        self,
        topic: str,
        *,
        start: str = "oldest",
        cursor_file: str | os.PathLike[str] | None = None,
        on_gap: Callable[[Gap], None] = log_gap,
    ) -> Stream[Message]:
        """Yield the messages of a topic. If the topic does not exist, wait for it.

        `start` is "oldest", "now" or a cursor, and is ignored if `cursor_file` exists. "Now" is the time of this call,
        or with asyncio the start of `async with` or `async for`.

        A message is acknowledged when you request the next one, so a message whose handling was interrupted is
        delivered again. Each subscriber needs its own file.

        `on_gap` is called before the messages that follow a gap, and logs a warning by default. If it raises an
        exception, the subscription ends before the gap.
        """
        position = Position(start, None if cursor_file is None else Path(cursor_file).absolute())
        return Subscription(self._transport, topic, position, on_gap)

    def lock(
        self, name: str, *, lease: float = 15.0, timeout: float | None = None, value: bytes | str | None = None
    ) -> Opening[Lock]:
        """Wait in the queue for a lock, and acquire it. Use the result as a context manager.

        If this process dies, the lock stays taken for up to `lease` seconds. After `timeout` seconds, raise
        `ConflictError` if the lock is held, or `UnavailableError` if the voters cannot be reached. A request that is
        pending at that time is allowed to finish.

        `value` describes the holder to other clients, and defaults to the process ID and the hostname.
        """
        return Opening(acquire(self._transport, name, lease, timeout, value), Lock.release)

    async def holder(self, name: str) -> Holder | None:
        """Return the holder of a lock, or None if the lock is free."""
        return await read_holder(self._transport, name)

    def watch_holder(self, name: str) -> Stream[Holder | None]:
        """Yield the result of `holder`, now and after each change."""
        return Watch(self._transport, f"the lock {name!r}", partial(follow_holder, name))
