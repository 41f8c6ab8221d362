"""Text as a terminal may get it: values, keys and names of files come from others, and must not move the cursor or hide words."""

from __future__ import annotations

import codecs
import io
import re
import sys

# Control characters but for the tab and the end of a line, marks that reverse the direction of text, other ends of lines, and
# halves of surrogate pairs, by which Python stands for bytes that are no text.
CONTROLS = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")


def escape_controls(text: str) -> str:
    """The text with each such character written as its escape sequence."""
    return CONTROLS.sub(lambda found: found[0].encode("unicode_escape").decode("ascii"), text)


def escape_json_controls(text: str) -> str:
    """The same for JSON, which stays the same value."""
    return CONTROLS.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


def escape_single_line(name: object) -> str:
    """The name of a file, in one line."""
    return escape_controls(str(name)).replace("\n", "\\n")


def print_to_stderr(sentence: str) -> None:
    """Writes a sentence to standard error."""
    sys.stderr.write(f"{escape_controls(sentence)}\n")


def escape_unencodable_output() -> None:
    """From now on a letter that a terminal or a pipe can't take is written as its code in JSON, where Python would give up."""
    codecs.register_error(_CODES, _replaced)
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors=_CODES)


_CODES = "splitbrain.codes"


def _replaced(error: UnicodeError) -> tuple[str, int]:
    assert isinstance(error, UnicodeEncodeError)
    data = error.object[error.start : error.end].encode("utf-16-be", "surrogatepass")
    return "".join(f"\\u{data[place : place + 2].hex()}" for place in range(0, len(data), 2)), error.end
