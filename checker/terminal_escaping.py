"""Escapes text before it is printed to a terminal.

Values, keys and file names come from untrusted input, and must not be able to move the cursor or hide other output.
"""

from __future__ import annotations

import codecs
import io
import re
import sys

# Matches the characters that are unsafe to print, such as control characters other than tab and newline.
# Bidirectional text marks and the Unicode line and paragraph separators are unsafe because they rearrange text.
# Lone surrogates are unsafe because they cannot be encoded. Python uses them to represent undecodable bytes.
CONTROLS = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")

_CODEC_ERROR_HANDLER = "splitbrain.codes"


def escape_control_characters(text: str) -> str:
    """Replaces each control character with its Python escape sequence."""
    return CONTROLS.sub(lambda match: match[0].encode("unicode_escape").decode("ascii"), text)


def escape_json_control_characters(text: str) -> str:
    """Replaces each control character in a JSON document with a JSON escape, which does not change the JSON value."""
    return CONTROLS.sub(lambda match: f"\\u{ord(match[0]):04x}", text)


def escape_single_line(name: object) -> str:
    """Escapes newlines as well as control characters, so that a file name or similar text stays on one line."""
    return escape_control_characters(str(name)).replace("\n", "\\n")


def print_to_stderr(message: str) -> None:
    """Writes a message to standard error, with control characters escaped."""
    sys.stderr.write(f"{escape_control_characters(message)}\n")


def escape_unencodable_output() -> None:
    """Makes stdout and stderr write JSON escapes for characters that they cannot encode, instead of raising."""
    codecs.register_error(_CODEC_ERROR_HANDLER, _replace_with_json_escapes)
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors=_CODEC_ERROR_HANDLER)


def _replace_with_json_escapes(error: UnicodeError) -> tuple[str, int]:
    assert isinstance(error, UnicodeEncodeError)
    utf16 = error.object[error.start : error.end].encode("utf-16-be", "surrogatepass")
    return "".join(f"\\u{utf16[offset : offset + 2].hex()}" for offset in range(0, len(utf16), 2)), error.end
