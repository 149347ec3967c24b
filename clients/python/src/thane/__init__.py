"""A client for Thane's HTTP API: members, keys, topics and locks."""

from ._client import Client, Member
from ._errors import ConflictError, DeniedError, InDoubtError, NotFoundError, ThaneError, UnavailableError
from ._keys import Change, Entry, Keys
from ._locks import Lock
from ._topics import Gap, Message

__all__ = [
    "Change",
    "Client",
    "ConflictError",
    "DeniedError",
    "Entry",
    "Gap",
    "InDoubtError",
    "Keys",
    "Lock",
    "Member",
    "Message",
    "NotFoundError",
    "ThaneError",
    "UnavailableError",
]
