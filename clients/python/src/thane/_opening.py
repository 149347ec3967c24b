"""Locks and registrations, which can be awaited or used in `async with`."""

from collections.abc import Awaitable, Callable, Coroutine, Generator
from typing import Any, TypeVar

T = TypeVar("T")


class Opening(Coroutine[Any, Any, T]):
    """A coroutine whose result needs to be closed. Await it, or use it in `async with`."""

    def __init__(self, opening: Coroutine[Any, Any, T], close: Callable[[T], Awaitable[None]]) -> None:
        self._opening = opening
        self._close = close

    async def __aenter__(self) -> T:
        self._result = await self._opening
        return self._result

    async def __aexit__(self, *exception: object) -> None:
        await self._close(self._result)

    def __await__(self) -> Generator[Any, None, T]:
        return self._opening.__await__()

    def send(self, value: Any) -> Any:
        return self._opening.send(value)

    def throw(self, *exception: Any) -> Any:
        return self._opening.throw(*exception)

    def close(self) -> None:
        self._opening.close()
