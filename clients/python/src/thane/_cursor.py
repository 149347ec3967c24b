"""A subscriber's position, and the file that persists it."""

import os
from contextlib import suppress
from pathlib import Path


class Position:
    """A cursor, and the IDs of the messages after it that were delivered but not acknowledged.

    The file has the cursor on its first line, and one ID on each further line. The Go client uses the same format.
    """

    def __init__(self, start: str, path: Path | None) -> None:
        self._path = path
        self._saved = ""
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
        text = "".join(f"{line}\n" for line in [self.cursor, *sorted(self.unacknowledged)])
        if self._path is None or text == self._saved:
            return
        partial = self._path.with_name(f"{self._path.name}.new")
        with partial.open("wb") as file:
            file.write(text.encode())
            file.flush()
            os.fsync(file.fileno())
        partial.replace(self._path)
        if os.name == "posix":
            directory = os.open(self._path.parent, os.O_RDONLY)
            try:
                os.fsync(directory)
            finally:
                os.close(directory)
        self._saved = text
