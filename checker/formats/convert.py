"""Converts a history from one format to another and reports the information that the target format loses."""

from __future__ import annotations

import os
from collections.abc import Hashable, Mapping
from pathlib import Path
from typing import Any
from urllib.parse import quote

import msgspec

from ..history import RUN_FIELDS, History, HistoryError, Op
from ..ignored_input import describe_ignored_input
from ..models.base import format_frozen_value
from . import history_loader
from .edn import to_edn
from .history_loader import FORMATS, HistoryFileWriter
from .writer_helpers import iter_events, require_json_representable

KEY_PLACEHOLDER = "{key}"
"""If the target's file name contains this placeholder, each key is written to a separate file."""

_SINGLE_OBJECT_FORMATS = frozenset({"json", "edn", "jepsen-log", "jepsen-txt"})
"""The usual checkers for these formats (elle-cli and Jepsen's) ignore keys and treat a history as a single object."""
_MERGED_KEYS_WARNING = (
    "elle-cli and Jepsen's checkers would treat all keys as one object: "
    f"write one file per key, with {KEY_PLACEHOLDER} in the target's name, such as history-{KEY_PLACEHOLDER}.edn"
)


class Conversion(msgspec.Struct, frozen=True):
    """The result of a conversion. `lost` has one message per kind of lost information; `files` are the output paths."""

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
    fields: Mapping[str, str] | None = None,
) -> Conversion:
    """Reads the history in `source` and writes it to `target`. If an error occurs, the target is left unchanged.

    If the target's name contains `{key}`, one file is written per key. If the target is a symlink, the file that it
    points to is replaced.

    The formats are keys of `FORMATS`. By default, the source format is detected from the content, and the target format
    from the file name's suffix.

    Raises:
        HistoryError: The source is not a valid history, or the target format cannot be written or cannot represent it.
            Also raised if the target is the source itself, or is not a regular file.
        OSError: A file cannot be read or written.
    """
    target_format = target_format or infer_format_from_filename(target)
    if target_format not in FORMATS or (write := FORMATS[target_format].write) is None:
        raise HistoryError(
            f"can't write the format {target_format!r}, expected one of {', '.join(list_writable_formats())}"
        )
    source_format, history = history_loader.load_format_name_and_history(
        source, source_format, allow_torn_tail=allow_torn_tail, fields=fields
    )

    file_per_key = KEY_PLACEHOLDER in Path(target).name
    if file_per_key:
        histories = _split_by_key(history, str(target))
    else:
        histories = {str(target): history}
    losses = _write_atomically(histories, write, source)

    if target_format in _SINGLE_OBJECT_FORMATS and not file_per_key and history.columns.key.any():
        losses.append(_MERGED_KEYS_WARNING)
    losses += [f"not converted: {line}" for line in describe_ignored_input(history.ignored)]
    unique_losses = list(dict.fromkeys(losses))
    return Conversion(source_format, target_format, len(history), unique_losses, history.warnings, list(histories))


def _write_atomically(histories: dict[str, History], write: HistoryFileWriter, source: str | Path) -> list[str]:
    """Writes each history to its path, and returns warnings about data that the output format cannot hold.

    All histories are written to temporary files first, so no existing file is replaced unless every write succeeds.
    """
    real_paths = {target: _resolve_output_path(Path(target), source) for target in histories}
    temporary_paths = {target: path.with_name(f".{path.name}.new") for target, path in real_paths.items()}
    losses = []
    try:
        for target, temporary_path in temporary_paths.items():
            with open(temporary_path, "wb") as file:
                messages = write(histories[target], file)
            if len(histories) > 1:
                # Show each warning once, not once per output file. The details after the colon can differ between
                # files, so drop them to make the duplicates equal.
                messages = [message.partition(": ")[0] for message in messages]
            losses += messages
        for target, temporary_path in temporary_paths.items():
            temporary_path.replace(real_paths[target])
    finally:
        for temporary_path in temporary_paths.values():
            temporary_path.unlink(missing_ok=True)
    return losses


def load_json_serializable_events(source: str | Path) -> list[dict[str, Any]]:
    """Returns the events of a history file. Values that JSON cannot represent, such as sets, become EDN strings."""
    return [
        {name: _make_json_compatible(value) for name, value in event.items()}
        for event in iter_events(history_loader.load(source))
    ]


def _make_json_compatible(value: Any) -> Any:
    try:
        require_json_representable(value)
    except HistoryError:
        return to_edn(value)
    return value


def rename_fields_reserved_by_harness(path: Path) -> None:
    """Renames a user's extra fields in a JSON lines history if their names clash with the test harness's fields.

    For example, a user's field `attempts` becomes `attempts field`.
    """
    new_names = {name: f"{name} field" for name in RUN_FIELDS}
    events = msgspec.json.Decoder(dict[str, Any]).decode_lines(path.read_bytes())
    renamed_events = ({new_names.get(name, name): value for name, value in event.items()} for event in events)
    path.write_bytes(msgspec.json.Encoder().encode_lines(renamed_events))


def _split_by_key(history: History, target: str) -> dict[str, History]:
    """Returns one history per key, indexed by its output path. The operations in these histories have no key."""
    operations_by_key: dict[Hashable, list[Op]] = {}
    for op in history:
        operations_by_key.setdefault(op.key, []).append(msgspec.structs.replace(op, key=None))
    reserved = {format_frozen_value(key) for key in operations_by_key if not isinstance(key, str)}
    histories: dict[str, History] = {}
    for key, operations in operations_by_key.items():
        key_text = key if isinstance(key, str) else format_frozen_value(key)
        # The keys 7 and "7" would get the same file name. Add quotes to the string key until its name is unique.
        while (path := _path_for_key(target, key_text)) in histories or (isinstance(key, str) and key_text in reserved):
            key_text = format_frozen_value(key_text)
        histories[path] = History(operations)
    return histories


def _path_for_key(target: str, key_text: str) -> str:
    return target.replace(KEY_PLACEHOLDER, quote(key_text, safe=" "))


def _resolve_output_path(target: Path, source: str | Path) -> Path:
    """Returns the path of the regular file to replace, with symlinks resolved.

    The output is moved into place with a rename, which would otherwise replace a symlink or a device node itself.
    """
    if target.exists() and target.samefile(source):
        raise HistoryError(f"the target {target} is the history itself: choose another file")
    if target.exists() and not target.is_file():
        raise HistoryError(f"the target {target} is not a regular file: choose a new name, or a file to replace")
    resolved = Path(os.path.realpath(target))
    if resolved.is_symlink():
        raise HistoryError(f"the target {target} is a symlink loop")
    return resolved


def list_writable_formats() -> list[str]:
    return [name for name, file_format in FORMATS.items() if file_format.write is not None]


def infer_format_from_filename(path: str | Path) -> str:
    """Returns the format with the longest suffix that matches the file name. Raises `HistoryError` if none matches."""
    formats_by_suffix = {file_format.suffix: name for name, file_format in FORMATS.items()}
    matching_suffixes = [suffix for suffix in formats_by_suffix if str(path).endswith(suffix)]
    if not matching_suffixes:
        known = ", ".join(f"{FORMATS[name].suffix} ({name})" for name in list_writable_formats())
        raise HistoryError(f"the name {Path(path).name} has no known suffix: expected one of {known}, or --to")
    return formats_by_suffix[max(matching_suffixes, key=len)]
