"""Removes times, paths and numbers from a node's error message, so that repeats of one error compare equal."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from splitbrain.harness.util.secrets.masking import mask_secrets_for_signature

MAX_LENGTH = 200
EARLIER_MESSAGE_LENGTH = 400  # Before 1.0, a message was cut here, however long its paths were.
JSON_FIELDS = ("msg", "message", "error", "err")

# These patterns match the parts of a message that vary between occurrences. They are applied in this order.
VARIABLE_PARTS = (
    re.compile(r"\b(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun|Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec)\b(?=,? +[\dA-Z])"),
    re.compile(r"(?<=^thread )'[^']*'"),  # This pattern matches the name of a Rust thread.
    re.compile(r"\"[^\"\s]*\"|(?<!\w)'[^'\s]*'"),  # This matches a quoted name or value, but not a quoted sentence.
    # This pattern matches a path or the end of a URL.
    re.compile(r"(?<![\w/])(?![iI]/[oO]\b|input/output)[\w.~@-]*/[^\s:,;()\[\]\"']+"),
    # This pattern matches a number, a time, an address, an id, or a name that contains a digit, such as "n2".
    re.compile(r"\b[a-f]{8,}\b|[\w.+-]*\d[\w+-]*(?:\.\w+)*"),
)
# A short hexadecimal number may have no digit, as in "the epoch, c, is old". The commas tell it from a word.
SHORT_HEX_NUMBER = re.compile(r"(?<=, )[a-f]{1,2}(?=, )")
BRACKETS_WITH_VALUES = re.compile(r"\[[^\[\]]*#[^\[\]]*\]|\{[^{}]*#[^{}]*\}")
SEVERAL_VALUES = re.compile(r"#(?:[\s,.:-]*#)+")
# This pattern removes the timestamp at the start of a message. It matches "#" and punctuation rather than digits,
# because all numbers have already been replaced with "#".
LEADING_TIMESTAMP = re.compile(r"^[\s#:=,.-]+")
JAVA_PACKAGE = re.compile(r"\b(?:[a-z][a-z\d]*\.){2,}(?=[A-Z])")


class ErrorSignatures(NamedTuple):
    current: str
    earlier: str = ""  # that of an earlier release, if it was another; stored files still have it


def error_signature(message: str, frame: str | None = None) -> str:
    """Removes the parts of an error message that differ between occurrences of the same error.

    Numbers, paths, addresses and times become `#`. The stack frame is appended if there is one.

    The result is used in failure labels such as `exit/<error>`. Colons and slashes are separators in those labels, so
    they are removed too.
    """
    return _mask_error(message.removeprefix("==> "), frame, (*VARIABLE_PARTS, SHORT_HEX_NUMBER))


def compute_error_signatures(message: str, frame: str | None = None, *, was_cut: bool = True) -> ErrorSignatures:
    current = error_signature(message, frame)
    earlier = _mask_error(message[:EARLIER_MESSAGE_LENGTH] if was_cut else message, frame, VARIABLE_PARTS)
    return ErrorSignatures(current, "" if earlier == current else earlier)


def _mask_error(message: str, frame: str | None, variable_parts: Sequence[re.Pattern[str]]) -> str:
    text = JAVA_PACKAGE.sub("", mask_secrets_for_signature(_extract_json_log_message(message)))
    for pattern in variable_parts:
        text = pattern.sub("#", text)
    while (shorter := BRACKETS_WITH_VALUES.sub("#", text)) != text:
        text = shorter
    text = SEVERAL_VALUES.sub("#", text)
    text = LEADING_TIMESTAMP.sub("", text)[:MAX_LENGTH]
    if frame is not None:
        text += f" in {frame}"
    return " ".join(re.sub(r"[:/]", " ", text).split())


def _extract_json_log_message(line: str) -> str:
    """Extracts the message and error fields from a JSON log line. Any other line is returned unchanged."""
    if not line.startswith("{"):
        return line
    # A log line may be truncated, so its fields are extracted one by one instead of decoding the whole JSON object.
    texts = []
    for name in JSON_FIELDS:
        if match := re.search(rf'"{name}": ?("(?:[^"\\]|\\["\\/bfnrt]|\\u00[\da-fA-F]{{2}})*")', line):
            texts.append(msgspec.json.decode(re.sub(r"[\x00-\x1f]", " ", match[1]), type=str))
    return " ".join(texts) or line
