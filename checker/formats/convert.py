"""Converts histories from one format into another, and says what the other one can't hold."""

from __future__ import annotations

from collections.abc import Hashable
from pathlib import Path
from typing import Any
from urllib.parse import quote

import msgspec

from ..history import RUN_FIELDS, History, HistoryError, Op
from ..ignored import describe_ignored
from ..models.base import show
from . import files
from .edn import to_edn
from .files import FORMATS
from .writing import iter_events, require_json


class Conversion(msgspec.Struct, frozen=True):
    """What was converted: the formats by name, how many operations, what was lost, in sentences, and the files that were written."""

    source_format: str
    target_format: str
    operations: int
    lost: list[str]
    warnings: list[str]
    files: list[str] = []


def convert(
    source: str | Path,
    target: str | Path,
    source_format: str | None = None,
    target_format: str | None = None,
    *,
    allow_torn_tail: bool = False,
) -> Conversion:
    """Writes the history in a file into another file, which it makes or replaces; on an error that stays as it was.

    A link is followed: what it names is replaced, the link stays. With `{key}` in its name the target becomes a file for each
    key. Formats are names of `FORMATS`; None finds the source's by content and the target's by the end of its name.

    Raises `HistoryError` for what is no history, for a target format that is unknown or can't be written, for a target that is
    no regular file (a folder, a pipe, a device) or the source itself, and for what the target can't hold at all; `OSError` where a file can't be read or written.
    """
    name = target_format or format_for_filename(target)
    writer = FORMATS[name].write if name in FORMATS else None
    if writer is None:
        raise HistoryError(f"can't write the format {name!r}, expected one of {', '.join(writable_formats())}")
    found, history = files.load_with_format(source, source_format, allow_torn_tail=allow_torn_tail)
    parts = _by_key(history, str(target)) if KEY in Path(target).name else {str(target): history}
    places = {part: _place_of(Path(part), source) for part in parts}
    drafts = {part: place.with_name(f".{place.name}.new") for part, place in places.items()}
    lost: dict[str, None] = {}
    try:
        for part, draft in drafts.items():
            with open(draft, "wb") as file:
                told = writer(parts[part], file)
            lost |= dict.fromkeys(told if len(parts) == 1 else (sentence.partition(": ")[0] for sentence in told))
        for part, draft in drafts.items():
            draft.replace(places[part])
    finally:
        for draft in drafts.values():
            draft.unlink(missing_ok=True)
    if name in _OF_ONE_OBJECT and KEY not in Path(target).name and history.columns.key.any():
        lost[_MIXED_UP] = None
    lost |= dict.fromkeys(f"not converted: {line}" for line in describe_ignored(history.ignored))
    return Conversion(found, name, len(history), list(lost), history.warnings, list(parts))


KEY = "{key}"
"""What stands for a key in the name of a target."""
_OF_ONE_OBJECT = frozenset({"json", "edn", "jepsen-log", "jepsen-txt"})
"""Formats whose checkers, elle-cli and Jepsen's, judge one object: this one alone knows which key an operation has."""
_MIXED_UP = (
    "elle-cli and Jepsen's checkers would treat all keys as one object: "
    f"write one file per key, with {KEY} in the target's name, such as history-{KEY}.edn"
)


def load_events_for_json(source: str | Path) -> list[dict[str, Any]]:
    """The events of a history in a file; values that JSON can't hold, such as sets, are their texts in EDN."""

    def held(part: Any) -> Any:
        try:
            require_json(part)
        except HistoryError:
            return to_edn(part)
        return part

    return [{name: held(part) for name, part in event.items()} for event in iter_events(files.load(source))]


def rename_run_fields(path: Path) -> None:
    """Renames the extra fields in converted JSON lines that a report would take for a run's own, such as `attempts`."""
    encoder = msgspec.json.Encoder()
    events = msgspec.json.Decoder(dict[str, Any]).decode_lines(path.read_bytes())
    renamed = (
        {f"{name} field" if name in RUN_FIELDS else name: part for name, part in event.items()} for event in events
    )
    path.write_bytes(encoder.encode_lines(renamed))


def _by_key(history: History, target: str) -> dict[str, History]:
    """The operations of each key, without it, by the name of the file that gets them."""
    operations: dict[Hashable, list[Op]] = {}
    for op in history:
        operations.setdefault(op.key, []).append(msgspec.structs.replace(op, key=None))
    parts: dict[str, History] = {}
    for key, of_key in operations.items():
        name = target.replace(KEY, quote(key if isinstance(key, str) else show(key), safe=" "))
        if name in parts:  # 7 and "7"
            name = target.replace(KEY, quote(show(key), safe=" "))
        parts[name] = History(of_key)
    return parts


def _place_of(target: Path, source: str | Path) -> Path:
    """Where the target's bytes belong. A rename would put a file in the place of a device or of a link."""
    if target.exists() and target.samefile(source):
        raise HistoryError(f"the target {target} is the history itself: choose another file")
    if target.exists() and not target.is_file():
        raise HistoryError(f"the target {target} is not a regular file: choose a new name, or a file to replace")
    try:
        return target.resolve()
    except RuntimeError:  # so Python 3.11 says it
        raise HistoryError(f"the target {target} is a link that leads back to itself") from None


def writable_formats() -> list[str]:
    return [name for name, each in FORMATS.items() if each.write is not None]


def format_for_filename(path: str | Path) -> str:
    """The format that the end of a file's name asks for. Raises `HistoryError` if it asks for none."""
    suffixes = {each.suffix: name for name, each in FORMATS.items()}
    fitting = [suffix for suffix in suffixes if str(path).endswith(suffix)]
    if not fitting:
        known = ", ".join(f"{FORMATS[name].suffix} ({name})" for name in writable_formats())
        raise HistoryError(f"the name {Path(path).name} has no known ending: expected one of {known}, or --to")
    return suffixes[max(fitting, key=len)]
