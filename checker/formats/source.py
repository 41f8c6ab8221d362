"""Provides the bytes of a history from a file, a pipe or memory, and unpacks gzip."""

from __future__ import annotations

import gzip
import io
import zlib
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from itertools import islice
from pathlib import Path

from ..budget import CLOCK
from ..history import HistoryError
from ..text_decoding import NotTextError, decode_text, is_utf8
from . import input_limits
from .field_roles import FieldRoles

BLOCK_BYTES = 1 << 20
HEAD_BYTES = 1 << 16
GZIP_MAGIC = b"\x1f\x8b"
_BYTE_ORDER_MARK = b"\xef\xbb\xbf"


class Source:
    """Input bytes that can be read any number of times. Gzip input is decompressed as it is read.

    The limit on line length applies to the decompressed bytes.
    """

    def __init__(self, data: str | Path | bytes, fields: Mapping[str, str] | None = None) -> None:
        """Takes the path of a file, or the bytes themselves, and the roles that the user gave to its fields.

        UTF-16 and UTF-32, as PowerShell and Excel write them, are converted to UTF-8, which all readers expect.

        Raises `OSError` if the file cannot be read, and `HistoryError` if its content cannot be decoded.
        """
        self.fields = FieldRoles(fields)
        self.name = ""
        if not isinstance(data, bytes):
            self.name = str(data)
            if not Path(data).is_file():
                data = _read_pipe(Path(data))
        self._data = data
        # Detect gzip from the first raw bytes. The flag must be False during that read, because `_read_prefix` would
        # otherwise decompress the data.
        self._is_gzip = False
        self._is_gzip = self._read_prefix(len(GZIP_MAGIC)) == GZIP_MAGIC
        if not is_utf8(self._read_prefix(4)):
            self._data = _decode_history(self.read_bytes()).encode()
            self._is_gzip = False

    def head(self) -> bytes:
        """Returns enough of the first bytes to recognize the format."""
        return self._read_prefix(HEAD_BYTES).removeprefix(_BYTE_ORDER_MARK)

    def fits_in(self, size_bytes: int) -> bool:
        with self._open_decompressed() as file:
            file.seek(size_bytes)
            return not file.read(1)

    def read_bytes(self) -> bytes:
        """Returns all bytes without decoding them. This is for binary files such as Parquet."""
        return _concatenate_chunks(self._read_chunks())

    def blocks(self) -> Iterator[bytes]:
        """Yields the text in large pieces that end at line boundaries. A leading byte order mark is removed.

        Only the last piece may end without a newline.
        """
        pending: list[bytes] = []
        for number, chunk in enumerate(self._read_text_chunks()):
            if number == 0:
                chunk = chunk.removeprefix(_BYTE_ORDER_MARK)
            end = chunk.rfind(b"\n") + 1
            if end:
                yield b"".join([*pending, chunk[:end]])
                pending.clear()
            pending.append(chunk[end:])
        if rest := b"".join(pending):
            yield rest

    def text(self, *, allow_torn_tail: bool = False) -> str:
        """Returns all bytes as text. Raises `HistoryError` if they are not text.

        With `allow_torn_tail`, an incomplete character at the end is dropped.
        """
        text = _decode_history(_concatenate_chunks(self._read_text_chunks()), allow_torn_tail=allow_torn_tail)
        if "\r" in text and "\n" not in text:
            text = text.replace("\r", "\n")
        if "\0" in text:
            raise HistoryError("not text: a zero byte, expected a text file", text.count("\n", 0, text.index("\0")) + 1)
        return text

    @contextmanager
    def _open_decompressed(self) -> Iterator[io.BufferedIOBase]:
        with self._open_raw() as file:
            try:
                if self._is_gzip:
                    yield gzip.GzipFile(fileobj=file)
                else:
                    yield file
            except (EOFError, zlib.error, gzip.BadGzipFile) as error:
                raise HistoryError(
                    f"the gzip data is truncated or damaged ({error}): zcat unpacks the part that is intact"
                ) from None

    def _open_raw(self) -> io.BytesIO | io.BufferedReader:
        if isinstance(self._data, bytes):
            return io.BytesIO(self._data)
        return open(self._data, "rb")

    def _read_prefix(self, count: int) -> bytes:
        with self._open_decompressed() as file:
            return file.read(count)

    def _read_chunks(self) -> Iterator[bytes]:
        with self._open_decompressed() as file:
            while chunk := file.read(BLOCK_BYTES):
                if len(chunk) == BLOCK_BYTES:
                    input_limits.raise_if_read_budget_exhausted()
                yield chunk

    def _read_text_chunks(self) -> Iterator[bytes]:
        """Yields the file's bytes in chunks. Raises `HistoryError` as soon as a line exceeds `MAX_LINE_BYTES`."""
        line_bytes = 0
        for number, chunk in enumerate(self._read_chunks()):
            line_end = b"\n"
            if line_end not in chunk:
                line_end = b"\r"
            first_end = chunk.find(line_end)
            if first_end < 0:
                line_bytes += len(chunk)
            else:
                line_bytes += first_end
            if line_bytes > input_limits.MAX_LINE_BYTES:
                earlier_lines = sum(earlier_chunk.count(b"\n") for earlier_chunk in islice(self._read_chunks(), number))
                raise input_limits.make_line_too_long_error(earlier_lines + 1)
            if first_end >= 0:
                line_bytes = len(chunk) - chunk.rfind(line_end) - 1
            yield chunk


def _decode_history(data: bytes, *, allow_torn_tail: bool = False) -> str:
    try:
        return decode_text(data)
    except NotTextError as error:
        if allow_torn_tail and error.is_truncated:
            return error.text
        raise HistoryError(
            f"not text: byte {error.byte:#04x} is not {error.encoding}, expected a text file in UTF-8 or UTF-16"
            '; in a spreadsheet, save it as "CSV UTF-8"',
            error.line,
        ) from None


def _concatenate_chunks(chunks: Iterator[bytes]) -> bytes:
    buffer = io.BytesIO()  # Unlike `bytes.join`, a BytesIO never holds two copies of the data.
    buffer.writelines(chunks)
    return buffer.getvalue()


def _read_pipe(path: Path) -> bytes:
    """Reads a pipe into memory, because the readers need to go over the input more than once.

    The bytes count against the check's memory limit. Time spent waiting for the writer does not count against its time
    limit.
    """
    buffer = io.BytesIO()
    CLOCK.pause()
    try:
        with path.open("rb") as pipe:
            while chunk := pipe.read(BLOCK_BYTES):
                input_limits.raise_if_over_memory_budget(buffer.tell())
                buffer.write(chunk)
    finally:
        CLOCK.resume()
    return buffer.getvalue()
