"""The blocking API. Its methods take their signatures and documentation from the coroutines that they run."""

import inspect
import os
import ssl
import threading
from collections.abc import Awaitable, Callable, Generator
from contextlib import suppress
from functools import partial, wraps
from typing import Any, Concatenate, Generic, ParamSpec, TypeVar

from . import _client, _keys, _locks, _registration, _services, _streams
from ._errors import ClosedError, ThaneError
from ._runtime import Blocking, complete
from ._session import Expiry

Inner = TypeVar("Inner")
P = ParamSpec("P")
T = TypeVar("T")
U = TypeVar("U")


class _Wrapper(Generic[Inner]):
    def __init__(self, inner: Inner) -> None:
        self._inner = inner


def _adapt(
    method: Callable[Concatenate[Inner, P], T], convert: Callable[[T], U]
) -> Callable[Concatenate[_Wrapper[Inner], P], U]:
    @wraps(method)
    def adapted(self: _Wrapper[Inner], /, *args: P.args, **kwargs: P.kwargs) -> U:
        return convert(method(self._inner, *args, **kwargs))

    if not inspect.iscoroutinefunction(method):
        # Keep `help` from showing the asynchronous result type.
        vars(adapted)["__signature__"] = inspect.signature(method).replace(return_annotation=inspect.Signature.empty)
    return adapted


def _request(method: Callable[Concatenate[Inner, P], Awaitable[T]]) -> Callable[Concatenate[_Wrapper[Inner], P], T]:
    return _adapt(method, complete)


def _stream(
    method: Callable[Concatenate[Inner, P], _streams.Stream[T]],
) -> Callable[Concatenate[_Wrapper[Inner], P], "Stream[T]"]:
    return _adapt(method, lambda stream: Stream(stream))


class Stream(Generator[T, None, None]):
    """A watch or a subscription. It ends when it or its client is closed, or after it has raised an error."""

    def __init__(self, inner: _streams.Stream[T]) -> None:
        self._inner = inner
        with suppress(ClosedError):
            complete(inner.__aenter__())

    def close(self) -> None:
        """End the iteration, even if it is waiting. Any thread or signal handler may call this."""
        self._inner.close()

    def send(self, value: None) -> T:
        try:
            return complete(self._inner.__anext__())
        except StopAsyncIteration:
            raise StopIteration from None

    def throw(self, *exception: Any) -> T:
        self.close()
        return super().throw(*exception)

    def __enter__(self) -> "Stream[T]":
        return self

    def __exit__(self, *exception: object) -> None:
        complete(self._inner.__aexit__(*exception))


class _Lost(threading.Event):
    def __init__(self, expiry: Expiry) -> None:
        super().__init__()
        self._expiry = expiry

    def set(self) -> None:
        self._expiry.set()

    def is_set(self) -> bool:
        return self._expiry.is_set()

    def wait(self, timeout: float | None = None) -> bool:
        return complete(self._expiry.wait(timeout))


class Lock(_Wrapper[_locks.Lock]):
    """A lock that this process has acquired. It renews itself until it is released or lost."""

    name: str
    fence: int
    """The fencing token. Every later holder has a higher one."""
    lost: threading.Event
    """Set when the lock is lost or released. If renewal fails, a third of the lease remains to stop work."""

    def __init__(self, inner: _locks.Lock) -> None:
        super().__init__(inner)
        self.name = inner.name
        self.fence = inner.fence
        self.lost = _Lost(inner.lost)

    transact = _request(_locks.Lock.transact)
    release = _request(_locks.Lock.release)

    def __enter__(self) -> "Lock":
        return self

    def __exit__(self, *exception: object) -> None:
        self.release()


class Registration(_Wrapper[_registration.Registration]):
    """A registered instance. It sends heartbeats, and registers again if the agent has lost it."""

    @property
    def id(self) -> str:
        return self._inner.id

    @property
    def error(self) -> ThaneError | None:
        """The reason why the latest heartbeat failed, or None if it succeeded."""
        return self._inner.error

    deregister = _request(_registration.Registration.deregister)

    def __enter__(self) -> "Registration":
        return self

    def __exit__(self, *exception: object) -> None:
        self.deregister()


class Services(_Wrapper[_services.Services]):
    """Service discovery: `Client.services`."""

    register = _adapt(_services.Services.register, lambda opening: Registration(complete(opening)))
    lookup = _request(_services.Services.lookup)
    watch = _stream(_services.Services.watch)


class Keys(_Wrapper[_keys.Keys]):
    """One key space: `Client.keys`, `Client.store` or `Client.consistent`."""

    get = _request(_keys.Keys.get)
    list = _request(_keys.Keys.list)
    put = _request(_keys.Keys.put)
    delete = _request(_keys.Keys.delete)
    count = _request(_keys.Keys.count)
    watch = _stream(_keys.Keys.watch)


class _BlockingClient(_client.Client):
    _runtime = Blocking


class Client(_Wrapper[_client.Client]):
    """A client for one agent. It can be shared between threads, and keeps working in a forked child.

    `address` is HOST:PORT, https://HOST:PORT or unix:///PATH, and defaults to $THANE_HTTP_ADDR, $CONSUL_HTTP_ADDR or
    127.0.0.1:8500. `token` defaults to $THANE_TOKEN, $CONSUL_HTTP_TOKEN_FILE or $CONSUL_HTTP_TOKEN. A request fails if
    the agent is silent for `timeout` seconds.

    `ca_file` has the trusted certificates, `ssl_context` replaces the whole TLS configuration, and `server_name` is the
    name in the agent's certificate. Each of them turns on HTTPS. They default to Consul's environment variables.

    Watches, subscriptions, locks and registrations retry with backoff. Every other method tries once, and raises a
    `ThaneError` if it fails.
    """

    keys: Keys
    """The keys that `thane kv` uses: `store` or `consistent`, depending on the agent's `kv` setting."""
    store: Keys
    """The eventually consistent store."""
    consistent: Keys
    """The strongly consistent keys, which require voters."""
    services: Services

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
        options: dict[str, Any] = {"ca_file": ca_file, "ssl_context": ssl_context, "server_name": server_name}
        inner = _BlockingClient(address, token, timeout=timeout, **options)
        super().__init__(inner)
        self._recreate = partial(Client, address, token, timeout=timeout, **options)
        self.keys = Keys(inner.keys)
        self.store = Keys(inner.store)
        self.consistent = Keys(inner.consistent)
        self.services = Services(inner.services)

    close = _adapt(_client.Client.close, lambda _: None)
    members = _request(_client.Client.members)
    watch_members = _stream(_client.Client.watch_members)
    transact = _request(_client.Client.transact)
    create_topic = _request(_client.Client.create_topic)
    publish = _request(_client.Client.publish)
    publish_many = _request(_client.Client.publish_many)
    publish_async = _request(_client.Client.publish_async)
    flush = _request(_client.Client.flush)
    subscribe = _stream(_client.Client.subscribe)
    lock = _adapt(_client.Client.lock, lambda opening: Lock(complete(opening)))
    holder = _request(_client.Client.holder)
    watch_holder = _stream(_client.Client.watch_holder)

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *exception: object) -> None:
        complete(self._inner.__aexit__(*exception))

    def __reduce__(self) -> tuple[Callable[[], "Client"], tuple[()]]:
        # Multiprocessing pickles its arguments, and connections cannot be pickled.
        return self._recreate, ()
