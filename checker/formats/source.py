"""Where the bytes of a history come from: a file or memory, read in blocks of whole lines."""

from __future__ import annotations

import io
import re
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

from ..history import HistoryError

BLOCK_BYTES = 1 << 20
HEAD_BYTES = 1 << 16
_MARK = b"\xef\xbb\xbf"
_WIDE = re.compile(
    rb"(?P<utf_32>\xff\xfe\0\0|\0\0\xfe\xff)|(?P<utf_16>\xff\xfe|\xfe\xff)|(?P<utf_16_le>[\t-~]\0)|(?P<utf_16_be>\0[\t-~])"
)
"""How a text begins whose characters take more than a byte: with its mark, or with a zero byte beside a plain character."""


class Source:
    """Bytes that can be read from their beginning as often as somebody needs them."""

    def __init__(self, data: str | Path | bytes) -> None:
        """`data` is the path of a file, or the bytes themselves. Raises `OSError` where there is no such file.

        UTF-16 and UTF-32, as PowerShell and Excel write them, become UTF-8 here; all readers know only that. Raises `HistoryError`.
        """
        if not isinstance(data, bytes) and not Path(data).is_file():
            data = Path(data).read_bytes()  # a pipe gives its bytes only once
        self._data = data
        self.name = "" if isinstance(data, bytes) else str(data)
        with self.open() as file:
            wide = _WIDE.match(file.read(4))
        if wide is not None and wide.lastgroup is not None:
            try:
                self._data = data = self.whole().decode(wide.lastgroup).encode()
            except UnicodeDecodeError as error:
                name = wide.lastgroup.replace("_", "-").upper()
                raise HistoryError(f"not text: it begins as {name}, but byte {error.start} does not fit") from None
        self.size = len(data) if isinstance(data, bytes) else Path(data).stat().st_size

    def open(self) -> BinaryIO:
        """The bytes from their beginning on."""
        return io.BytesIO(self._data) if isinstance(self._data, bytes) else open(self._data, "rb")

    def head(self) -> bytes:
        """The first bytes: enough to see which format this is."""
        with self.open() as file:
            return file.read(HEAD_BYTES).removeprefix(_MARK)

    def whole(self) -> bytes:
        with self.open() as file:
            return file.read()

    def blocks(self) -> Iterator[bytes]:
        """Blocks of whole lines, without a byte order mark; the last line may lack its end."""
        begun = False
        rest = b""
        with self.open() as file:
            while block := file.read(BLOCK_BYTES):
                if not begun:
                    block = block.removeprefix(_MARK)
                begun = True
                cut = block.rfind(b"\n") + 1
                if cut:
                    yield rest + block[:cut]
                    rest = block[cut:]
                else:
                    rest += block
        if rest:
            yield rest

    def text(self, *, allow_torn_tail: bool = False) -> str:
        """All of it as text; a torn tail may end inside a character. Raises `HistoryError` for what is no text."""
        data = self.whole()
        try:
            text = data.decode("utf-8-sig")
        except UnicodeDecodeError as error:
            if not (allow_torn_tail and error.reason == "unexpected end of data"):
                line = data.count(b"\n", 0, error.start) + 1
                raise HistoryError(
                    f"not text: byte {data[error.start]:#04x} is not UTF-8, expected a text file in UTF-8 or UTF-16",
                    line,
                ) from None
            text = data[: error.start].decode("utf-8-sig")
        if "\r" in text and "\n" not in text:
            text = text.replace("\r", "\n")
        if "\0" in text:
            raise HistoryError("not text: a zero byte, expected a text file", text.count("\n", 0, text.index("\0")) + 1)
        return text
