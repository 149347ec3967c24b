"""HTTP requests, event streams and backoff."""

import json
import logging
import random
import socket
import time
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection
from typing import Any
from urllib.parse import quote, urlencode, urlsplit

from ._errors import ThaneError, UnavailableError, from_response, undecided

log = logging.getLogger("thane")

Query = Mapping[str, str | list[str] | None]

# The agent sends a comment every 15 s, so a stream that is silent for this many seconds is dead.
_SILENCE_MAX = 45.0


def escape(name: str) -> str:
    """Encode a name as one segment of a path."""
    return quote(name, safe="")


def duration(seconds: float) -> str:
    """Format a duration as the agent expects it."""
    return f"{round(seconds * 1000)}ms"


def to_bytes(value: bytes | str) -> bytes:
    return value.encode() if isinstance(value, str) else value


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

    def sleep(self, reason: object) -> None:
        time.sleep(self.next_delay(reason))


class _UnixConnection(HTTPConnection):
    def __init__(self, path: str, timeout: float) -> None:
        super().__init__("localhost", timeout=timeout)
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self._path)


class Transport:
    """Sends requests to one agent.

    Each request has its own connection. If a reused connection turned out to be closed, there would be no way to tell
    whether the agent had received the write.
    """

    def __init__(self, address: str, token: str, timeout: float) -> None:
        self.timeout = timeout
        self._address = address
        self._url = url = urlsplit(address if "://" in address else f"http://{address}")
        is_tcp = url.scheme in ("http", "https") and url.hostname and url.port != 0 and url.path in ("", "/")
        if not (is_tcp or (url.scheme == "unix" and url.path and not url.netloc)):
            raise ValueError(f"invalid address {address!r}: use HOST:PORT, https://HOST:PORT or unix:///PATH")
        self._headers = {"Authorization": f"Bearer {token}"} if token else {}

    def call(
        self, method: str, path: str, query: Query | None = None, body: bytes = b"", *, timeout: float | None = None
    ) -> Any:
        """Send a request once. Return the JSON of its response, or None if the response is empty."""
        with self._request(method, path, query or {}, body, "application/json", timeout or self.timeout) as response:
            return json.loads(response.read() or "null")

    def stream(self, path: str, query: Query) -> Iterator[Any]:
        """Yield the JSON of each server-sent event. The end of the stream raises `UnavailableError`.

        If the agent is stale, `{"stale": True}` comes first.
        """
        with self._request("GET", path, query, b"", "text/event-stream", _SILENCE_MAX) as response:
            if response.headers.get_content_type() != "text/event-stream":
                raise ThaneError(f"the agent at {self._address} cannot stream {path!r}; upgrade it", "disabled")
            if response.getheader("X-Thane-Stale-Ms"):
                yield {"stale": True}
            for line in response:
                # The agent writes each document on one line.
                if line.startswith(b"data:"):
                    yield json.loads(line.removeprefix(b"data:"))
        raise UnavailableError(f"the agent at {self._address} closed the stream", "unavailable")

    @contextmanager
    def _request(
        self, method: str, path: str, query: Query, body: bytes, accept: str, timeout: float
    ) -> Iterator[HTTPResponse]:
        parameters = urlencode({name: value for name, value in query.items() if value is not None}, doseq=True)
        headers = {**self._headers, "Accept": accept}
        with closing(self._connection(timeout)) as connection:
            try:
                connection.connect()
            except OSError as error:
                message = f"cannot connect to the agent at {self._address}: {error}"
                raise UnavailableError(message, "unavailable") from error
            try:
                connection.request(method, f"/v1/thane/{path}?{parameters}", body or None, headers)
                with connection.getresponse() as response:
                    if response.status >= 300:
                        message = response.read().decode(errors="replace").strip() or response.reason
                        kind, code = (response.getheader(name, "") for name in ("X-Thane-Error", "X-Thane-Error-Code"))
                        raise from_response(method, response.status, message, kind, code)
                    yield response
            except (OSError, HTTPException, json.JSONDecodeError, UnicodeDecodeError) as error:
                raise undecided(method, f"no complete response from the agent at {self._address}: {error}") from error

    def _connection(self, timeout: float) -> HTTPConnection:
        if self._url.scheme == "unix":
            return _UnixConnection(self._url.path, timeout)
        connection = HTTPSConnection if self._url.scheme == "https" else HTTPConnection
        return connection(self._url.netloc, timeout=timeout)
