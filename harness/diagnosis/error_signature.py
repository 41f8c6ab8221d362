"""Removes times, paths and numbers from a node's error message, so that repeats of one error compare equal."""

from __future__ import annotations

import re
from collections.abc import Sequence

import msgspec

from splitbrain.harness.util.secrets.masking import mask_secrets_for_signature

MAX_LENGTH = 200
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

MASKED_SECRET = re.compile(r"\*{4,}")
STACK_FIELD = re.compile(r'\[?\b(?:backtrace|stack|stacktrace|errorVerbose)="(?:[^"\\]|\\.)*(?:"\]?|\\?$)')
ERROR_KEYS = "err|error|kind|code|reason|cause|msg|message"
FIELD = re.compile(rf"\b(?!(?:{ERROR_KEYS}|level)=)([a-z][\w.-]*)=[\w.-]+")
WORDS_OF_ERROR = re.compile(
    rf'[A-Za-z]{{2,}}(?:[ #:,]+[a-z]{{2,}}\b(?![:=])){{2}}|\b(?:{ERROR_KEYS})(?:=|: ?)"?[A-Za-z]|^\["\w'
    r"|\b(?:source|inner): [A-Z][a-z]"
)
MIXED_CASE = re.compile(r"(?<![A-Za-z])(?=[A-Za-z]*[a-z][A-Z])[A-Za-z]{8,}")
CAMEL_WORD = re.compile(r"[A-Z]?[a-z]+")
PRONOUNCEABLE = re.compile(
    r"(?=.*[aeiouy])(?!.*([^aeiouy]{5}|q[^u]|[jvz][^aeiouy]))\w{3,}|a[st]|by|i[dfnos]|no|o[fnr]|to|up"
)
MIN_WORD_SHARE = 0.65


def error_signature(message: str, frame: str | None = None) -> str:
    """Removes the parts of an error message that differ between occurrences of the same error.

    Numbers, paths, addresses and times become `#`. The stack frame is appended if there is one.

    The result is used in failure labels such as `exit/<error>`. Colons and slashes are separators in those labels, so
    they are removed too.

    Stored signatures depend on these rules. Crashes are named by `mask_crash_message`.
    """
    return mask_error(message.removeprefix("==> "), frame, (*VARIABLE_PARTS, SHORT_HEX_NUMBER))


def mask_crash_message(message: str) -> str:
    """Like `error_signature`, but it keeps the words in brackets, and also masks random names and a log's fields."""
    text = _extract_json_log_message(message, (*JSON_FIELDS, "expr", "reason", "panic", "exception"))
    text = MASKED_SECRET.sub("0", mask_secrets_for_signature(STACK_FIELD.sub("", text.removeprefix("==> "))))
    text = MIXED_CASE.sub(lambda name: "#" if _is_random(name[0]) else name[0], JAVA_PACKAGE.sub("", text))
    text = FIELD.sub(r"\1=#", text)
    for pattern in (*VARIABLE_PARTS, SHORT_HEX_NUMBER):
        text = pattern.sub("#", text)
    while (shorter := BRACKETS_WITH_VALUES.sub(_keep_words, text)) != text:
        text = shorter
    return _tidy(text, None)


def _is_random(name: str) -> bool:
    """Most of a name in camel case is words."""
    words = [word for word in CAMEL_WORD.findall(name) if PRONOUNCEABLE.fullmatch(word.lower())]
    return not name.endswith(("Error", "Exception")) and len("".join(words)) < MIN_WORD_SHARE * len(name)


def _keep_words(brackets: re.Match[str]) -> str:
    return f"({brackets[0][1:-1].strip()})" if WORDS_OF_ERROR.search(brackets[0]) else "#"


def mask_error(message: str, frame: str | None, variable_parts: Sequence[re.Pattern[str]]) -> str:
    text = JAVA_PACKAGE.sub("", mask_secrets_for_signature(_extract_json_log_message(message)))
    for pattern in variable_parts:
        text = pattern.sub("#", text)
    while (shorter := BRACKETS_WITH_VALUES.sub("#", text)) != text:
        text = shorter
    return _tidy(text, frame)


def _tidy(text: str, frame: str | None) -> str:
    text = SEVERAL_VALUES.sub("#", text)
    text = LEADING_TIMESTAMP.sub("", text)[:MAX_LENGTH]
    if frame is not None:
        text += f" in {frame}"
    return " ".join(re.sub(r"[:/]", " ", text).split())


def _extract_json_log_message(line: str, fields: Sequence[str] = JSON_FIELDS) -> str:
    """Extracts the message and error fields from a JSON log line. Any other line is returned unchanged."""
    if not line.startswith("{"):
        return line
    # A log line may be truncated, so its fields are extracted one by one instead of decoding the whole JSON object.
    texts = []
    for name in fields:
        if match := re.search(rf'"{name}": ?("(?:[^"\\]|\\["\\/bfnrt]|\\u00[\da-fA-F]{{2}})*")', line):
            texts.append(msgspec.json.decode(re.sub(r"[\x00-\x1f]", " ", match[1]), type=str))
    return " ".join(texts) or line
