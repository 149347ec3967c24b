"""Requests, event streams and backoff."""

import json
import logging
import random
import ssl
from collections import deque
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import Any
from urllib.parse import quote, urlencode

from ._connection import Connection, Pool
from ._errors import TRANSIENT, NotFoundError, ThaneError, TLSError, UnavailableError, from_response, undecided
from ._runtime import Runtime, now
from ._settings import Settings

log = logging.getLogger("thane")

Query = Mapping[str, str | list[str] | None]

# Seconds that the agent waits for a message, a lock or a change before it responds.
LONG_POLL = 25.0
# The agent sends a comment every 15 s, so a stream that is silent for this many seconds is dead.
SILENCE_MAX = 45.0
# Maximum number of seconds for releasing a lock or deregistering a service.
CLEANUP_MAX = 5.0


def escape(name: str) -> str:
    """Encode a name as one segment of a path."""
    return quote(name, safe="")


def duration(seconds: float) -> str:
    """Format a duration as the agent expects it."""
    return f"{round(seconds * 1000)}ms"


def to_bytes(value: bytes | str) -> bytes:
    if isinstance(value, str):
        return value.encode()
    try:
        return bytes(memoryview(value))
    except TypeError:
        raise TypeError(f"expected str or bytes, not {type(value).__name__}") from None


class JSONBody(bytes):
    """A body that is marked as JSON, for routes that also accept raw bytes."""


class Backoff:
    """Delays that double up to a maximum. They have jitter, so that clients do not all return together."""

    def __init__(self, activity: str, maximum: float = 5.0) -> None:
        self._activity = activity
        self._maximum = maximum
        self._delay = 0.0

    def reset(self) -> None:
        self._delay = 0.0

    def next_delay(self, reason: object) -> float:
        """Return the seconds to wait after a failure. Only the first failure in a row is logged."""
        if not self._delay:
            log.warning("Retrying %s: %s", self._activity, reason)
        self._delay = min(max(self._delay * 2, 0.1), self._maximum)
        return random.uniform(self._delay / 2, self._delay)


@dataclass(frozen=True)
class Transport:
    """Sends requests to one agent. A path is relative to /v1/thane/, unless it starts with a slash."""

    settings: Settings
    timeout: float
    runtime: Runtime
    """Runs the requests. The client never stops the runtime of its own transport."""
    closing: Runtime
    """Stopped when the client is closed."""
    pool: Pool = field(default_factory=Pool)

    def detached(self) -> "Transport":
        """Return a transport with a separate runtime, which keeps running if the client is closed."""
        return replace(self, runtime=type(self.runtime)())

    def closable(self) -> "Transport":
        """Return a transport with a separate runtime, which stops if the client is closed."""
        return replace(self, runtime=type(self.runtime)(self.closing))

    async def call(
        self, method: str, path: str, query: Query | None = None, body: bytes = b"", *, timeout: float | None = None
    ) -> Any:
        """Send a request once. Return the JSON of its response, or None if the response is empty."""
        document, _headers = await self.exchange(method, path, query or {}, body, timeout or self.timeout)
        return document

    async def exchange(
        self, method: str, path: str, query: Query, body: bytes, timeout: float
    ) -> tuple[Any, dict[str, str]]:
        """Like `call`, but also return the headers."""
        connection = await self._request(method, path, query, body, "application/json", timeout)
        with self.failures(connection, method):
            response = json.loads(await connection.read_all() or "null"), connection.headers
        self.pool.put(connection)
        return response

    async def stream(
        self, path: str, query: Query | None = None, method: str = "GET", body: bytes = b"", timeout: float = 0.0
    ) -> "Events":
        connection = await self._request(method, path, query or {}, body, "text/event-stream", timeout or self.timeout)
        if not connection.headers.get("content-type", "").startswith("text/event-stream"):
            connection.close()
            raise ThaneError(f"the agent at {self.settings.address} cannot stream {path!r}; upgrade it", "disabled")
        return Events(self, connection)

    async def upgrade(self, path: str, query: Query, protocol: str) -> Connection:
        """Return a connection that has switched to another protocol."""
        connection = await self._request("GET", path, query, b"", "*/*", self.timeout, protocol)
        if connection.status != 101:
            connection.close()
            raise ThaneError(f"the agent at {self.settings.address} did not switch to {protocol}", "invalid")
        return connection

    async def clean_up(self, activity: str, method: str, path: str, lease: float, query: Query | None = None) -> None:
        """Remove something that would otherwise expire after `lease` seconds. A failure is only logged."""
        backoff = Backoff(activity, maximum=0.5)
        deadline = now() + min(lease / 3, CLEANUP_MAX)
        while True:
            try:
                await self.call(method, path, query, timeout=max(deadline - now(), 0.1))
                return
            except NotFoundError:
                return
            except ThaneError as error:
                if not isinstance(error, TRANSIENT) or now() >= deadline:
                    log.warning("Giving up %s: %s", activity, error)
                    return
                await self.runtime.sleep(backoff.next_delay(error))

    @contextmanager
    def failures(self, connection: Connection, method: str | None) -> Iterator[None]:
        """Close the connection after any exception, and classify the network's. `method` is None until it is open."""
        try:
            yield
        except BaseException as error:
            connection.close()
            if not isinstance(error, OSError | ValueError):
                raise
            self.runtime.check()
            # If the agent's host has restarted, the other connections are dead too, but do not show it.
            self.pool.clear()
            agent = f"the agent at {self.settings.address}"
            if isinstance(error, ssl.SSLError) and _is_permanent(error, is_handshake=method is None):
                raise TLSError(f"TLS with {agent} failed: {error}; check the address and the CA", "invalid") from error
            if method is None:
                raise UnavailableError(f"cannot connect to {agent}: {error}", "unavailable") from error
            raise undecided(method, f"no complete response from {agent}: {error}") from error

    async def _request(
        self, method: str, path: str, query: Query, body: bytes, accept: str, timeout: float, upgrade: str = ""
    ) -> Connection:
        """Return a connection that is ready to read the body of a successful response."""
        is_consul = path.startswith("/")
        parameters = urlencode({name: value for name, value in query.items() if value is not None}, doseq=True)
        target = f"{path if is_consul else '/v1/thane/' + path}?{parameters}"
        headers = {"Host": self.settings.authority, "Accept": accept}
        if isinstance(body, JSONBody):
            headers["Content-Type"] = "application/json"
        if is_consul:
            # Consul's routes would otherwise return an empty list for what the token may not read.
            headers["X-Thane-Strict-Access"] = "true"
        if upgrade:
            headers.update(Connection="Upgrade", Upgrade=upgrade)
        if self.settings.token:
            headers["Authorization"] = f"Bearer {self.settings.token}"

        if connection := self.pool.take():
            connection.runtime = self.runtime
            connection.timeout = timeout
        else:
            connection = Connection(self.runtime, timeout)
            with self.failures(connection, None):
                await connection.open(self.settings)
        with self.failures(connection, method):
            if accept == "text/event-stream":
                headers["X-Thane-Client-Addr"] = connection.own_address()
            await connection.request(method, target, headers, body)
            if connection.status < 300:
                return connection
            message = (await connection.read_all()).decode(errors="replace").strip() or f"status {connection.status}"

        # Thane's own routes respond with a bare 404 only if the route does not exist.
        kind = "not-found" if is_consul and connection.status == 404 else connection.headers.get("x-thane-error", "")
        error = from_response(
            method, connection.status, message, kind, connection.headers.get("x-thane-error-code", "")
        )
        self.pool.put(connection)
        raise error


class Events:
    """A stream of server-sent events. Use it in a `with` statement."""

    def __init__(self, transport: Transport, connection: Connection) -> None:
        self.is_stale = "x-thane-stale-ms" in connection.headers
        self._transport = transport
        self._connection = connection
        self._lines: deque[bytes] = deque()
        self._partial: list[bytes] = []

    def __enter__(self) -> "Events":
        return self

    def __exit__(self, *exception: object) -> None:
        self._connection.close()

    def move_to(self, transport: Transport) -> None:
        """Wait through another transport's runtime from now on."""
        self._transport = transport
        self._connection.runtime = transport.runtime

    async def next(self, timeout: float = SILENCE_MAX) -> Any:
        """Return the JSON of the next event. The end of the stream raises `UnavailableError`."""
        self._connection.timeout = timeout
        with self._transport.failures(self._connection, "GET"):
            # The agent writes each document on one line.
            while not (line := await self._line()).startswith(b"data:"):
                pass
            return json.loads(line.removeprefix(b"data:"))

    async def _line(self) -> bytes:
        while not self._lines:
            if not (part := await self._connection.read()):
                raise ConnectionError("the stream has ended")
            self._partial.append(part)
            if b"\n" in part:
                *lines, rest = b"".join(self._partial).split(b"\n")
                self._lines.extend(lines)
                self._partial = [rest]
        return self._lines.popleft()


def _is_permanent(error: ssl.SSLError, *, is_handshake: bool) -> bool:
    if is_handshake:
        return not isinstance(error, ssl.SSLZeroReturnError)
    # With TLS 1.3, the rejection of a client certificate arrives after the handshake.
    return "ALERT" in str(error) and ("CERTIFICATE" in str(error) or "UNKNOWN_CA" in str(error))
