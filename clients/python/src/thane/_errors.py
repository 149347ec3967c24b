"""Errors, classified by whether the request took effect."""


class ThaneError(Exception):
    """A failed request. It had no effect, unless the error is an `InDoubtError`.

    `kind` and `code` are the stable names in docs/reference/errors.md. `code` is empty if the error has none.
    """

    def __init__(self, message: str, kind: str = "", code: str = "") -> None:
        super().__init__(message)
        self.kind = kind
        self.code = code


class InDoubtError(ThaneError):
    """The write may have taken effect, or may still do so after a read has missed it."""


class UnavailableError(ThaneError):
    """The agent is unreachable or overloaded, or the voters have no quorum. It is safe to retry."""


class ConflictError(ThaneError):
    """A key has changed, a lock is held, or a topic exists with other settings."""


class DeniedError(ThaneError):
    """The token is missing or invalid, or does not allow the request."""


class NotFoundError(ThaneError):
    """The topic, key or session does not exist."""


class TLSError(ThaneError):
    """A certificate is not trusted, or the agent does not serve HTTPS at this address. It is never retried."""


class ClosedError(ThaneError):
    """The client was closed while it waited for a lock or a registration."""


TRANSIENT = (UnavailableError, InDoubtError)

_CLASSES: dict[str, type[ThaneError]] = {
    "conflict": ConflictError,
    "denied": DeniedError,
    "not-found": NotFoundError,
    "overloaded": UnavailableError,
    "unavailable": UnavailableError,
    "unreachable": UnavailableError,
}

# For responses without a kind, which come from the server's guard, from Consul's API or from a proxy.
_KINDS = {403: "denied", 408: "unavailable", 429: "overloaded", 501: "disabled"}


def undecided(method: str, message: str, kind: str = "in-doubt", code: str = "") -> ThaneError:
    """Return the error for a request whose outcome is unknown, which matters only for a write."""
    if method == "GET":
        return UnavailableError(message, "unavailable" if kind == "in-doubt" else kind, code)
    return InDoubtError(message, kind, code)


def from_response(method: str, status: int, message: str, kind: str, code: str) -> ThaneError:
    """Classify an error response."""
    kind = kind or _KINDS.get(status, "in-doubt" if status >= 500 else "invalid")
    if kind in ("in-doubt", "internal"):
        return undecided(method, message, kind, code)
    return _CLASSES.get(kind, ThaneError)(message, kind, code)
