"""A subscriber's position, and the file that persists it."""

import os
import threading
from contextlib import suppress
from pathlib import Path


class Position:
    """A cursor, and the IDs of the messages after it that were delivered but not acknowledged.

    The file has the cursor on its first line, and one ID on each further line. The Go client uses the same format.
    """

    def __init__(self, start: str, path: Path | None) -> None:
        self.path = path
        self._saved = ""
        # The write of a canceled task keeps running in its thread.
        self._writing = threading.Lock()
        self.cursor = start
        ids: list[str] = []
        if path:
            with suppress(FileNotFoundError):
                self._saved = path.read_text(encoding="utf-8")
                self.cursor, *ids = self._saved.removesuffix("\n").split("\n")
        if not self.cursor:
            raise ValueError("the cursor is empty: delete the cursor file, or pass a valid start")
        self.unacknowledged = set(ids)

    def save(self) -> None:
        """Replace the file atomically and durably, if its content has changed."""
        with self._writing:
            text = "".join(f"{line}\n" for line in [self.cursor, *sorted(self.unacknowledged)])
            if self.path and text != self._saved:
                _replace(self.path, text)
                self._saved = text


def _replace(path: Path, text: str) -> None:
    partial = path.with_name(f"{path.name}.new")
    with partial.open("wb") as file:
        file.write(text.encode())
        file.flush()
        os.fsync(file.fileno())
    partial.replace(path)
    if os.name == "posix":
        directory = os.open(path.parent, os.O_RDONLY)
        try:
            os.fsync(directory)
        finally:
            os.close(directory)
