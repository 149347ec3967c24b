"""A registration, with its heartbeats and its stream."""

import json
import os
from contextlib import suppress
from typing import Any

from ._errors import TRANSIENT, ClosedError, ThaneError
from ._runtime import Runtime, now
from ._transport import CLEANUP_MAX, Backoff, Events, Transport, escape

# Minimum number of seconds between two streams, in case a proxy ends each one immediately.
_STREAM_INTERVAL = 1.0
# Seconds without a stream after the agent has refused one but accepted a heartbeat.
_STREAM_PAUSE = 30.0


class Registration:
    """A registered instance. It sends heartbeats, and registers again if the agent has lost it."""

    id: str
    error: ThaneError | None
    """The reason why the latest heartbeat failed, or None if it succeeded."""

    def __init__(self, transport: Transport, definition: dict[str, Any], ttl: float) -> None:
        self.id = definition["ID"]
        self.error = None
        self._transport = transport
        self._background = transport.detached()
        self._definition = json.dumps(definition).encode()
        self._ttl = ttl
        self._process = os.getpid()
        self._backoff = Backoff(f"the registration of {self.id!r}", maximum=min(ttl / 3, 1.0))
        self._owner: str | None = None
        self._stream_due = 0.0
        # These runtimes serve as events: each is stopped when the state in its name ends.
        self._wanted = transport.detached().runtime
        self._beating = transport.detached().runtime
        self._streaming: Runtime | None = None

    async def deregister(self) -> None:
        """Remove the instance, unless a newer registration has taken over its ID.

        If the agent cannot be reached, the instance becomes critical. In a forked child, this does nothing.
        """
        if self._process != os.getpid() or self._wanted.is_stopped():
            return
        self._wanted.stop()
        try:
            # An interrupted heartbeat could arrive after the removal, and register the instance again.
            with suppress(ClosedError):
                await self._beating.sleep(min(self._ttl, CLEANUP_MAX))
            await self._remove()
        finally:
            self._background.runtime.stop()

    async def _remove(self) -> None:
        activity = f"the deregistration of {self.id!r}"
        if self._owner:
            path = f"registrations/{escape(self.id)}"
            await self._transport.clean_up(activity, "DELETE", path, self._ttl, {"owner": self._owner})

    async def _start(self, timeout: float) -> "Registration":
        transport = self._transport.closable()
        transport.runtime.check()
        deadline = now() + timeout
        try:
            while True:
                try:
                    await self._beat(transport, is_first=True)
                    break
                except TRANSIENT as error:
                    if now() >= deadline:
                        raise
                    await transport.runtime.sleep(self._backoff.next_delay(error))
        except BaseException:
            self._beating.stop()
            await self.deregister()
            raise
        self._background.runtime.spawn(self._keep_alive(), f"thane service {self.id}")
        return self

    async def _keep_alive(self) -> None:
        try:
            while await self._pause():
                try:
                    await self._beat(self._background, is_first=False)
                    self.error = None
                except ThaneError as error:
                    # Even a denial can pass: an agent that has lost its disk learns the tokens again.
                    self.error = error
                    self._stream_due = 0.0
        finally:
            self._beating.stop()

    async def _pause(self) -> bool:
        """Wait until a heartbeat is due or the stream ends. Return whether the instance is still wanted."""
        if not self.error:
            self._backoff.reset()
        try:
            self._wanted.check()
            delay = self._backoff.next_delay(self.error) if self.error else self._ttl / 3
            await (self._streaming or self._wanted).sleep(delay)
        except ClosedError:
            self._streaming = None
        return not self._wanted.is_stopped()

    async def _beat(self, transport: Transport, *, is_first: bool) -> None:
        """Register the instance or renew it, and open a stream if there is none."""
        timeout = transport.timeout if is_first else self._ttl
        needs_stream = not self._streaming and now() >= self._stream_due
        if needs_stream:
            with suppress(ThaneError):
                return await self._open_stream(transport, min(timeout, self._ttl / 3))
        self._wanted.check()

        query = {"owner": self._owner}
        granted = await transport.call("PUT", "registrations", query, self._definition, timeout=timeout)
        self._owner = granted["owner"]
        if needs_stream:
            self._stream_due = now() + _STREAM_PAUSE

    async def _open_stream(self, transport: Transport, timeout: float) -> None:
        query = {"owner": self._owner}
        events = await transport.stream("registrations", query, "PUT", self._definition, timeout)
        self._owner = (await events.next(timeout))["owner"]
        self._stream_due = now() + _STREAM_INTERVAL
        self._streaming = type(self._wanted)(self._wanted)
        # The stream must outlast the client's `close`.
        events.move_to(self._background)
        self._background.runtime.spawn(_hold(events, self._streaming), f"thane stream {self.id}")


async def _hold(events: Events, streaming: Runtime) -> None:
    with events, suppress(ThaneError):
        while True:
            await events.next()
    streaming.stop()
