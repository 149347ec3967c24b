"""HTTP/1.1 connections. `http.client` can neither run under asyncio nor be interrupted."""

import os
import socket
import ssl
import sys
import weakref
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from ._runtime import Runtime, now
from ._settings import Settings

T = TypeVar("T")

_LINE_BYTES_MAX = 65536
_HEADERS_MAX = 256
_IDLE_CONNECTIONS_MAX = 16
# The agent closes idle connections after 120 s. Closing them first avoids writes that are needlessly in doubt.
_IDLE_SECONDS_MAX = 60.0

_connections: "weakref.WeakSet[Connection]" = weakref.WeakSet()


def _close_inherited() -> None:
    for connection in _connections:
        connection.close()


if sys.platform != "win32":
    # A child's copy of a registration's stream would hide the death of its parent from the agent.
    os.register_at_fork(after_in_child=_close_inherited)


class Connection:
    """Carries one request at a time. A network failure raises `OSError`, and a malformed response `ValueError`."""

    status: int
    headers: dict[str, str]
    """The headers of the response, with lowercase names."""

    def __init__(self, runtime: Runtime, timeout: float) -> None:
        self.runtime = runtime
        self.timeout = timeout
        self.is_reusable = False
        self._process = os.getpid()
        self._used = now()
        self._socket: socket.socket | None = None
        # TLS runs in memory, so that both runtimes only need to handle plain sockets.
        self._tls: ssl.SSLObject | None = None
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._buffer = bytearray()
        self._is_chunked = False
        # The unread bytes of the body or of its current chunk, or None if the body ends with the connection.
        self._remaining: int | None = 0
        _connections.add(self)

    async def open(self, settings: Settings) -> None:
        *others, last = await self._resolve(settings)
        for family, address in others:
            with suppress(OSError):
                await self._connect(family, address)
                break
        else:
            await self._connect(*last)
        if settings.tls:
            self._tls = settings.tls.wrap_bio(self._incoming, self._outgoing, server_hostname=settings.server_name)
            await self._exchange(self._tls.do_handshake)

    def close(self) -> None:
        if self._socket:
            self._socket.close()

    def own_address(self) -> str:
        """The address of this end, by which the agent can tell this process from a proxy."""
        address = self._own_socket().getsockname()
        if isinstance(address, tuple):
            host, port = address[:2]
            return f"[{host.partition('%')[0]}]:{port}" if ":" in host else f"{host}:{port}"
        return "@" + os.fsdecode(address).lstrip("\0")

    def has_expired(self) -> bool:
        return now() - self._used > _IDLE_SECONDS_MAX

    def is_alive(self) -> bool:
        """Check an idle connection. If a write failed on a closed one, its outcome would be unknown."""
        if self.has_expired():
            return False
        try:
            self._own_socket().setblocking(False)
            self._own_socket().recv(1, socket.MSG_PEEK)
        except OSError as error:
            return isinstance(error, BlockingIOError)
        return False

    async def request(self, method: str, target: str, headers: dict[str, str], body: bytes) -> None:
        """Send a request, and receive the status and the headers of its response."""
        self.is_reusable = False
        lines = [f"{method} {target} HTTP/1.1", *map(": ".join, headers.items()), f"Content-Length: {len(body)}"]
        await self.send("\r\n".join([*lines, "", ""]).encode() + body)

        self._version, _, status = (await self._line()).partition(" ")
        self.status = int(status[:3])
        self.headers = await self._fields()
        self._is_chunked = self.headers.get("transfer-encoding", "").lower() == "chunked"
        length = "0" if self._is_chunked or self.status == 204 else self.headers.get("content-length")
        self._remaining = None if length is None else _size(length, 10)

    async def send(self, data: bytes) -> None:
        if self._tls:
            await self._exchange(partial(self._tls.write, data))
        else:
            await self.runtime.send(self._own_socket(), data, self.timeout)

    async def read_exactly(self, length: int) -> bytes:
        """Read from a connection that has switched to another protocol."""
        while len(self._buffer) < length:
            await self._fill()
        part = bytes(self._buffer[:length])
        del self._buffer[:length]
        self._used = now()
        return part

    async def read(self) -> bytes:
        """Return the next part of the body, or nothing at its end."""
        if self._is_chunked and not self._remaining:
            # The empty line is the end of the previous chunk.
            self._remaining = _size((await self._line() or await self._line()).partition(";")[0], 16)
            if not self._remaining:
                self._is_chunked = False
                await self._fields()
        if self._remaining == 0:
            is_kept = self._version == "HTTP/1.1" and self.headers.get("connection", "").lower() != "close"
            self.is_reusable = is_kept and not self._buffer
            self._used = now()
            return b""
        if not self._buffer:
            await self._fill(may_end=self._remaining is None)
        part = bytes(self._buffer[: self._remaining])
        del self._buffer[: len(part)]
        if self._remaining:
            self._remaining -= len(part)
        return part

    async def read_all(self) -> bytes:
        parts = []
        while part := await self.read():
            parts.append(part)
        return b"".join(parts)

    async def _resolve(self, settings: Settings) -> list[tuple[int, Any]]:
        if settings.unix_path:
            return [(socket.AF_UNIX, settings.unix_path)]
        resolve = partial(socket.getaddrinfo, settings.host, settings.port, type=socket.SOCK_STREAM)
        try:
            # An IP address does not need to wait for a free thread.
            found = resolve(flags=socket.AI_NUMERICHOST)
        except socket.gaierror:
            found = await self.runtime.offload(resolve)
        return [(family, address) for family, _, _, _, address in found]

    async def _connect(self, family: int, address: Any) -> None:
        self.close()
        self._socket = socket.socket(family)
        self._socket.setblocking(False)
        if family in (socket.AF_INET, socket.AF_INET6):
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        elif sys.platform == "linux":
            # The kernel chooses a unique name. Without one, the connection still works.
            with suppress(OSError):
                self._socket.bind("")
        await self.runtime.connect(self._socket, address, self.timeout)

    def _own_socket(self) -> socket.socket:
        if self._socket is None or self._process != os.getpid():
            raise ConnectionError("the connection belongs to the parent process")
        return self._socket

    async def _exchange(self, operation: Callable[[], T]) -> T:
        """Repeat a TLS operation until it has the data that it needs."""
        while True:
            try:
                result = operation()
            except ssl.SSLWantReadError:
                await self._flush()
                if data := await self.runtime.receive(self._own_socket(), self.timeout):
                    self._incoming.write(data)
                else:
                    raise ConnectionError("the connection was closed") from None
            else:
                await self._flush()
                return result

    async def _flush(self) -> None:
        if data := self._outgoing.read():
            await self.runtime.send(self._own_socket(), data, self.timeout)

    async def _fill(self, may_end: bool = False) -> None:
        if self._tls:
            data = await self._exchange(partial(self._tls.read, _LINE_BYTES_MAX))
        else:
            data = await self.runtime.receive(self._own_socket(), self.timeout)
        if not (data or may_end):
            raise ConnectionError("the connection was closed")
        self._buffer += data

    async def _line(self) -> str:
        while (end := self._buffer.find(b"\n")) < 0:
            if len(self._buffer) > _LINE_BYTES_MAX:
                raise ValueError("a line of the response is too long")
            await self._fill()
        line = self._buffer[:end].decode("latin-1").strip()
        del self._buffer[: end + 1]
        return line

    async def _fields(self) -> dict[str, str]:
        fields: dict[str, str] = {}
        for _ in range(_HEADERS_MAX):
            name, _separator, value = (await self._line()).partition(":")
            if not name:
                return fields
            fields[name.lower()] = value.strip()
        raise ValueError("the response has too many headers")


class Pool:
    """Idle connections. It needs no lock, which a fork could leave held, because the deque's operations are atomic."""

    def __init__(self) -> None:
        self._idle: deque[Connection] = deque()
        weakref.finalize(self, _close_all, self._idle)

    def take(self) -> Connection | None:
        with suppress(IndexError):
            while not (connection := self._idle.pop()).is_alive():
                connection.close()
            return connection
        return None

    def put(self, connection: Connection) -> None:
        if connection.is_reusable and len(self._idle) < _IDLE_CONNECTIONS_MAX:
            self._idle.append(connection)
        else:
            connection.close()

    def clear(self) -> None:
        _close_all(self._idle)


def _close_all(connections: deque[Connection]) -> None:
    with suppress(IndexError):
        while True:
            connections.pop().close()


def _size(text: str, base: int) -> int:
    if (size := int(text, base)) < 0:
        raise ValueError(f"invalid size {text!r}")
    return size
