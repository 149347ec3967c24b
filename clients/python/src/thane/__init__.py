"""A client for Thane's HTTP API: services, members, keys, topics and locks. For asyncio, see `thane.aio`."""

from ._blocking import Client, Keys, Lock, Registration, Services, Stream
from ._errors import (
    ClosedError,
    ConflictError,
    DeniedError,
    InDoubtError,
    NotFoundError,
    ThaneError,
    TLSError,
    UnavailableError,
)
from ._keys import Change, Check, Delete, DeleteTree, Edit, Entries, Entry, Put
from ._locks import Holder
from ._members import Member
from ._services import Instance
from ._topics import Gap, Message

__all__ = [
    "Change",
    "Check",
    "Client",
    "ClosedError",
    "ConflictError",
    "Delete",
    "DeleteTree",
    "DeniedError",
    "Edit",
    "Entries",
    "Entry",
    "Gap",
    "Holder",
    "InDoubtError",
    "Instance",
    "Keys",
    "Lock",
    "Member",
    "Message",
    "NotFoundError",
    "Put",
    "Registration",
    "Services",
    "Stream",
    "TLSError",
    "ThaneError",
    "UnavailableError",
]
