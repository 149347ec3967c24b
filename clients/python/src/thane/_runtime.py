"""Waiting, with threads or with asyncio.

The protocol is written once, as coroutines that wait only through a `Runtime`. Under `Blocking` they never suspend, so
`complete` can run them without an event loop.
"""

import asyncio
import os
import queue
import socket
import sys
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from typing import Any, ClassVar, TypeVar

from ._errors import ClosedError

T = TypeVar("T")

_RECEIVE_BYTES_MAX = 65536

# Keeps an interrupt from reaching a socket that has moved on to another request. It is reentrant for signal handlers.
_guard = threading.RLock()


def _replace_guard() -> None:
    global _guard
    _guard = threading.RLock()


if sys.platform != "win32":
    # The thread that held it during the fork does not exist in the child.
    os.register_at_fork(after_in_child=_replace_guard)


def now() -> float:
    """Read a monotonic clock that keeps running while the machine is suspended, as leases do."""
    if sys.platform == "linux":
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    elif sys.platform == "darwin":
        return time.clock_gettime(time.CLOCK_MONOTONIC)
    else:
        return time.monotonic()


def complete(awaitable: Awaitable[T]) -> T:
    """Run a coroutine that waits only through `Blocking`."""
    try:
        next(awaitable.__await__())
    except StopIteration as finished:
        result: T = finished.value
        return result
    raise AssertionError("a coroutine was suspended without an event loop")


class Runtime(ABC):
    """The waits of one activity. Once it or its parent is stopped, they raise `ClosedError`."""

    def __init__(self, parent: "Runtime | None" = None) -> None:
        self._ancestors: list[Runtime] = [*parent._ancestors, parent] if parent else []
        self._is_stopped = False
        # Each interrupt has the ID of its process, because a forked child must not shut down its parent's sockets.
        self._interrupts: dict[Callable[[], object], int] = {}

    def stop(self) -> None:
        """Interrupt all waits. Any thread may call this."""
        with _guard:
            self._is_stopped = True
            for interrupt, process in list(self._interrupts.items()):
                if process == os.getpid():
                    interrupt()

    def is_stopped(self) -> bool:
        return any(runtime._is_stopped for runtime in [self, *self._ancestors])

    def check(self) -> None:
        if self.is_stopped():
            raise ClosedError("the client is closed")

    @contextmanager
    def _interrupted_by(self, interrupt: Callable[[], object]) -> Iterator[None]:
        try:
            with _guard:
                for runtime in [self, *self._ancestors]:
                    runtime._interrupts[interrupt] = os.getpid()
            self.check()
            yield
        finally:
            with _guard:
                for runtime in [self, *self._ancestors]:
                    runtime._interrupts.pop(interrupt, None)
        self.check()

    @abstractmethod
    async def connect(self, sock: socket.socket, address: Any, timeout: float) -> None: ...

    @abstractmethod
    async def send(self, sock: socket.socket, data: bytes, timeout: float) -> None: ...

    @abstractmethod
    async def receive(self, sock: socket.socket, timeout: float) -> bytes: ...

    @abstractmethod
    async def sleep(self, seconds: float) -> None: ...

    @abstractmethod
    async def offload(self, call: Callable[[], T]) -> T:
        """Make a blocking call, which cannot be interrupted."""

    @abstractmethod
    def spawn(self, coroutine: Coroutine[Any, Any, None], name: str, *, delays_exit: bool = False) -> None:
        """Run a coroutine in the background. An event loop cancels it in the end, even if it `delays_exit`."""


class Blocking(Runtime):
    async def connect(self, sock: socket.socket, address: Any, timeout: float) -> None:
        self._wait(sock, lambda: sock.connect(address), timeout)

    async def send(self, sock: socket.socket, data: bytes, timeout: float) -> None:
        self._wait(sock, lambda: sock.sendall(data), timeout)

    async def receive(self, sock: socket.socket, timeout: float) -> bytes:
        return self._wait(sock, lambda: sock.recv(_RECEIVE_BYTES_MAX), timeout)

    async def sleep(self, seconds: float) -> None:
        # Unlike an event, this queue is safe to use from a signal handler.
        alarm: queue.SimpleQueue[None] = queue.SimpleQueue()
        with self._interrupted_by(lambda: alarm.put(None)), suppress(queue.Empty):
            alarm.get(timeout=max(seconds, 0))

    async def offload(self, call: Callable[[], T]) -> T:
        return call()

    def spawn(self, coroutine: Coroutine[Any, Any, None], name: str, *, delays_exit: bool = False) -> None:
        threading.Thread(target=complete, args=(coroutine,), name=name, daemon=not delays_exit).start()

    def _wait(self, sock: socket.socket, call: Callable[[], T], timeout: float) -> T:
        def shut_down() -> None:
            with suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)

        sock.settimeout(timeout)
        with self._interrupted_by(shut_down):
            return call()


class Asyncio(Runtime):
    # The event loop has only weak references to its tasks.
    _background: ClassVar[set["asyncio.Task[None]"]] = set()

    async def connect(self, sock: socket.socket, address: Any, timeout: float) -> None:
        await self._wait(asyncio.get_running_loop().sock_connect(sock, address), timeout)

    async def send(self, sock: socket.socket, data: bytes, timeout: float) -> None:
        await self._wait(asyncio.get_running_loop().sock_sendall(sock, data), timeout)

    async def receive(self, sock: socket.socket, timeout: float) -> bytes:
        return await self._wait(asyncio.get_running_loop().sock_recv(sock, _RECEIVE_BYTES_MAX), timeout)

    async def sleep(self, seconds: float) -> None:
        await self._wait(asyncio.sleep(seconds), None)

    async def offload(self, call: Callable[[], T]) -> T:
        return await asyncio.to_thread(call)

    def spawn(self, coroutine: Coroutine[Any, Any, None], name: str, *, delays_exit: bool = False) -> None:
        task = asyncio.create_task(coroutine, name=name)
        self._background.add(task)
        task.add_done_callback(self._background.discard)

    async def _wait(self, coroutine: Coroutine[Any, Any, T], timeout: float | None) -> T:
        # Before Python 3.12, `asyncio.wait_for` can swallow a cancellation.
        task = asyncio.create_task(coroutine)
        try:
            with self._interrupted_by(lambda: task.get_loop().call_soon_threadsafe(task.cancel)):
                await asyncio.wait([task], timeout=timeout)
            if not task.done():
                raise TimeoutError("timed out")
            return task.result()
        finally:
            # The loop must forget the socket before it is closed, or it would ignore the next one with that number.
            if task.cancel():
                await asyncio.wait([task])
            if not task.cancelled():
                task.exception()  # Keeps asyncio from logging it as never retrieved.
