"""What watches and subscriptions have in common."""

import sys
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable
from copy import copy
from typing import Generic, TypeVar

from ._errors import ClosedError, UnavailableError
from ._transport import Backoff, Transport

T = TypeVar("T")


class Stream(ABC, Generic[T]):
    """A watch or a subscription. It ends when it or its client is closed, or after it has raised an error.

    If a task is canceled while it waits for an item, the stream stays usable, and loses nothing.
    """

    def __init__(self, transport: Transport) -> None:
        self._transport = transport.closable()

    def close(self) -> None:
        """End the iteration, even if it is waiting. Any thread or signal handler may call this."""
        self._transport.runtime.stop()

    async def __aenter__(self) -> "Stream[T]":
        return self

    async def __aexit__(self, *exception: object) -> None:
        self.close()

    def __aiter__(self) -> "Stream[T]":
        return self

    async def __anext__(self) -> T:
        try:
            return await self._next()
        except Exception as error:
            if isinstance(error, ClosedError) and self._transport.runtime.is_stopped():
                raise StopAsyncIteration from None
            self.close()
            raise

    @abstractmethod
    async def _next(self) -> T: ...


class Watch(Stream[T]):
    """Yields the items of `follow`, and calls it again whenever its connection is lost.

    `follow` resets the backoff once it has caught up. It must not await anything while it cleans up.
    """

    def __init__(
        self, transport: Transport, subject: str, follow: Callable[[Transport, Backoff], AsyncIterator[T]]
    ) -> None:
        super().__init__(transport)
        self._follow = follow
        self._backoff = Backoff(f"the watch on {subject}")
        self._items: AsyncIterator[T] | None = None
        self._previous: list[T] = []

    def close(self) -> None:
        super().close()
        # This closes the connection, unless a reader is using it and will be interrupted.
        self._items = None

    async def _next(self) -> T:
        while True:
            try:
                self._transport.runtime.check()
                item = await self._step()
            except BaseException as error:
                self._items = None
                if not isinstance(error, UnavailableError):
                    raise
                await self._transport.runtime.sleep(self._backoff.next_delay(error))
            else:
                if [item] != self._previous:
                    # The caller may modify a list that it receives.
                    self._previous = [copy(item)]
                    return item

    def _step(self) -> Awaitable[T]:
        if items := self._items:
            return anext(items)
        # An event loop in this thread would adopt the generator, and close it late or when the loop ends.
        hooks = sys.get_asyncgen_hooks()
        sys.set_asyncgen_hooks(None, None)
        try:
            self._items = items = self._follow(self._transport, self._backoff)
            return anext(items)
        finally:
            sys.set_asyncgen_hooks(*hooks)
