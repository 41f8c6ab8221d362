"""Decodes the files that users write: UTF-8, UTF-16 or UTF-32, with or without a byte order mark.

Windows PowerShell writes UTF-16, and some editors start UTF-8 with a byte order mark. `json.detect_encoding` works for
any text that starts with ASCII or a byte order mark.
"""

from __future__ import annotations

import json


class NotTextError(ValueError):
    """Raised for bytes that do not fit their encoding. `text` is what came before them."""

    def __init__(self, error: UnicodeDecodeError) -> None:
        self.text = error.object[: error.start].decode(error.encoding).removeprefix("\ufeff")
        self.line = self.text.count("\n") + 1
        self.byte = error.object[error.start]
        self.encoding = error.encoding.upper()
        self.is_truncated = error.reason == "unexpected end of data"
        super().__init__(
            f"not text in {self.encoding}: line {self.line} has the byte {self.byte:#04x}; save the file as UTF-8"
        )


def decode_text(data: bytes, errors: str = "strict") -> str:
    """Returns the text without its byte order mark. Raises `NotTextError`."""
    try:
        return data.decode(json.detect_encoding(data), errors)
    except UnicodeDecodeError as error:
        raise NotTextError(error) from None


def is_utf8(head: bytes) -> bool:
    """Returns whether `decode_text` takes data with these first four bytes as UTF-8, which readers can stream."""
    return json.detect_encoding(head).startswith("utf-8")
