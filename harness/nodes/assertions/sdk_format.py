"""Parses the lines of the local output, and says what each means for its property.

| assertion | `assert_type` | `must_hit` | with `hit` and `condition` | with `hit` alone |
|---|---|---|---|---|
| `always` | always | true | reached | broken |
| `always_or_unreachable` | always | false | reached | broken |
| `sometimes` | sometimes | true | reached | never true |
| `reachable` | reachability | true | reached | reached |
| `unreachable` | reachability | false | broken | broken |

A line without `hit` only declares its property, whatever its `condition`. The output has other records too, such as
guidance and events, which say nothing about a property.
"""

from __future__ import annotations

import json
import re
import zlib
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Literal

import msgspec

from splitbrain.checker.terminal_escaping import escape_single_line
from splitbrain.harness.nodes.assertions.records import Assertion, PropertyState
from splitbrain.harness.nodes.error_lines import CONNECTION_ERROR, DISK_ERROR, NO_MEMORY_ERROR
from splitbrain.harness.util.files import JSON_DECODE_ERRORS
from splitbrain.harness.util.secrets.masking import mask_secrets, mask_secrets_for_signature, mask_secrets_in_data

RECORD_KEY = b'"antithesis_assert"'
RECORD_START = re.compile(r'\{\s*"antithesis_assert"')
# Go's SDK breaks this property itself in every program that was built without cgo. It is advice for their platform.
SDK_PROPERTIES = frozenset({"Go application under test compiled with CGO enabled"})
MAX_NAME_LENGTH = 200
MAX_LOCATION_LENGTH = 400
MAX_DETAILS_LENGTH = 16_000
MAX_REMEMBERED = 20_000

_LENIENT_DECODER = json.JSONDecoder(strict=False)


class SdkAssertion(msgspec.Struct):
    assert_type: Literal["always", "sometimes", "reachability"]
    hit: bool
    condition: bool | None = None
    must_hit: bool | None = None
    message: str = ""
    id: str = ""
    location: Any = None
    details: Any = None

    @property
    def name(self) -> str:
        return self.message or self.id

    @property
    def is_unreachable(self) -> bool:
        return self.assert_type == "reachability" and self.must_hit is False

    @property
    def state(self) -> PropertyState:
        if not self.hit:
            return PropertyState.DECLARED
        if self.is_unreachable or (self.assert_type == "always" and self.condition is False):
            return PropertyState.BROKEN
        if self.assert_type == "sometimes" and not self.condition:
            return PropertyState.NEVER_TRUE
        return PropertyState.REACHED

    @property
    def quoted_errors(self) -> tuple[bool, ...]:
        """A fault may excuse an `unreachable` that quotes its error, and that must not hide one with another cause."""
        details = _format_details(self.details) if self.is_unreachable else ""
        return tuple(bool(error.search(details)) for error in (DISK_ERROR, NO_MEMORY_ERROR, CONNECTION_ERROR))


class _Record(msgspec.Struct):
    antithesis_assert: SdkAssertion


class _Gist(msgspec.Struct, frozen=True, gc=False):
    """The fields that decide the name and the state."""

    assert_type: str
    hit: bool
    condition: bool | None = None
    must_hit: bool | None = None
    message: str = ""
    id: str = ""


class _GistRecord(msgspec.Struct, frozen=True, gc=False):
    antithesis_assert: _Gist | None = None

    @property
    def has_telling_details(self) -> bool:
        gist = self.antithesis_assert
        return bool(gist and gist.hit and gist.assert_type == "reachability" and gist.must_hit is False)


_DECODER = msgspec.json.Decoder(_Record)
_GIST_DECODER = msgspec.json.Decoder(_GistRecord)


class RepeatFilter:
    """Recognizes chunks that only repeat earlier assertions. It has no loop over lines, so it keeps up with a flood."""

    def __init__(self) -> None:
        self._seen: set[_GistRecord] = set()

    def has_news(self, lines: bytes) -> bool:
        if RECORD_KEY not in lines:
            return False
        try:
            new = set(_GIST_DECODER.decode_lines(lines)) - self._seen
        except JSON_DECODE_ERRORS:
            return True
        if len(self._seen) < MAX_REMEMBERED:
            self._seen.update(each for each in new if not each.has_telling_details)
        return bool(new)


def parse_assertions(lines: bytes) -> Iterator[SdkAssertion]:
    """Yields the complete assertions, and skips everything else."""
    for line in lines.split(b"\n"):
        if RECORD_KEY in line:
            try:
                found = [_DECODER.decode(line).antithesis_assert]
            except JSON_DECODE_ERRORS:
                found = list(_salvage_assertions(line.decode(errors="replace")))
            yield from (each for each in found if each.name not in SDK_PROPERTIES)


def _salvage_assertions(line: str) -> Iterator[SdkAssertion]:
    """A process may append to a line that a kill has cut. And `details` may hold NaN, or text that is not UTF-8."""
    position = 0
    while start := RECORD_START.search(line, position):
        position = start.end()
        with suppress(ValueError, *JSON_DECODE_ERRORS):
            record, position = _LENIENT_DECODER.raw_decode(line, start.start())
            yield msgspec.convert(record, _Record).antithesis_assert


def convert_assertion(found: SdkAssertion, node: str, at_ns: int) -> Assertion:
    location = escape_single_line(mask_secrets(_format_location(found.location)))[:MAX_LOCATION_LENGTH]
    details = _format_details(found.details) if found.state is PropertyState.BROKEN else ""
    return Assertion(node, _format_name(found.name), found.state, at_ns, found.is_unreachable, location, details)


def _format_name(name: str) -> str:
    """Long names that differ only at their ends stay different."""
    name = escape_single_line(mask_secrets_for_signature(name))
    if len(name) <= MAX_NAME_LENGTH:
        return name
    return f"{name[:MAX_NAME_LENGTH]}... ({zlib.crc32(name.encode()):08x})"


def _format_location(location: object) -> str:
    if not isinstance(location, dict):
        return ""
    place = ":".join(str(part) for key in ("file", "begin_line") if (part := location.get(key)))
    return ", in ".join(str(part) for part in (place, location.get("function")) if part)


def _format_details(details: object) -> str:
    """Masks the strings before JSON escapes them, and then the keys and numbers."""
    if details is None or details == {}:
        return ""
    try:
        text = json.dumps(mask_secrets_in_data(details), ensure_ascii=False)
    except RecursionError:
        return "(nested too deeply)"
    return escape_single_line(mask_secrets(text))[:MAX_DETAILS_LENGTH]
