"""The client for asyncio. It has the methods of `thane.Client`, and shares the errors and data classes of `thane`."""

from ._client import Client
from ._keys import Keys
from ._locks import Lock
from ._registration import Registration
from ._services import Services
from ._streams import Stream

__all__ = ["Client", "Keys", "Lock", "Registration", "Services", "Stream"]
