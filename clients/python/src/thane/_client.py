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
from ._publishing import Publisher
from ._runtime import Asyncio, Runtime
from ._services import Services
from ._settings import Settings
from ._streams import Stream, Watch
from ._topics import Gap, Message, Subscription, log_gap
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
        self.keys = Keys(self._transport, KeySetting().space)
        self.store = Keys(self._transport, STORE)
        self.consistent = Keys(self._transport, CONSISTENT)
        self.services = Services(self._transport)
        self._publishers: dict[int, Publisher] = {}

    @property
    def _publisher(self) -> Publisher:
        # A forked child must not use its parent's streams, or publish its parent's queued messages again.
        process = os.getpid()
        return self._publishers.get(process) or self._publishers.setdefault(process, Publisher(self._transport))

    def close(self) -> None:
        """End all watches and subscriptions, and close idle connections. Any thread or signal handler may call this.

        From now on, `lock` and `services.register` raise `ClosedError`, even if they are already waiting. Existing
        locks and registrations stay in effect, and single requests still work, so that their owners can finish.
        """
        self._transport.closing.stop()
        self._transport.pool.clear()
        self._publisher.close_idle()

    async def __aenter__(self) -> "Client":
        return self

    async def __aexit__(self, *exception: object) -> None:
        try:
            await self._publisher.flush_all()
        finally:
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

        Raise `ConflictError` if a key does not have the version that its edit expects.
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
        await self._publisher.publish(topic, [to_bytes(payload)])

    async def publish_many(self, topic: str, payloads: Iterable[bytes | str]) -> None:
        """Publish messages to an existing topic, in order and as one batch. An empty list sends nothing.

        The batch may have 8 MiB as a request, which is just under 6 MiB of large payloads. If it is larger, raise
        `ThaneError` and publish nothing. After an `InDoubtError`, any number of the messages may have been published.
        """
        if isinstance(payloads, str):
            raise TypeError("expected a list of payloads, not str: use publish for one message")
        if batch := list(map(to_bytes, payloads)):
            await self._publisher.publish(topic, batch)

    async def publish_async(self, topic: str, payload: bytes | str) -> None:
        """Queue a message, which is published in the background, in the order of the calls.

        This waits only while about 2 MB are queued for the topic. If it raises an error, the message was not queued.

        Call `flush` to learn the outcome, and before an event loop ends. After a queued message has failed, the later
        ones are dropped, and this method fails for that topic until `flush` has reported the error.
        """
        await self._publisher.enqueue(topic, to_bytes(payload))

    async def flush(self, topic: str) -> None:
        """Wait until the agent has acknowledged the messages that `publish_async` has queued for a topic.

        Raise the first error since the last flush. The messages before the failed ones were published, and the later
        ones were not. The end of the client's `with` statement flushes all topics.
        """
        await self._publisher.flush(topic)

    def subscribe(
        self,
        topic: str,
        *,
        start: str = "oldest",
        cursor_file: str | os.PathLike[str] | None = None,
        on_gap: Callable[[Gap], None] = log_gap,
        save_per_batch: bool = False,
    ) -> Stream[Message]:
        """Yield the messages of a topic. If the topic does not exist, wait for it.

        `start` is "oldest", "now" or a cursor, and is ignored if `cursor_file` exists. "Now" is the time of this call,
        or with asyncio the start of `async with` or `async for`.

        A message is acknowledged when you request the next one, so a message whose handling was interrupted is
        delivered again. Each subscriber needs its own file.

        `save_per_batch` writes the file after each batch and at the end of a `with` statement, instead of before each
        message, which is far faster. After a crash, the last batch is delivered again without `redelivered`.

        `on_gap` is called before the messages that follow a gap, and logs a warning by default. If it raises an
        exception, the subscription ends before the gap.
        """
        position = Position(start, None if cursor_file is None else Path(cursor_file).absolute())
        return Subscription(self._transport, topic, position, on_gap, saves_per_batch=save_per_batch)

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
