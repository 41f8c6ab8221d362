"""Reads and updates the list of known failures, a TOML file that users also edit and commit."""

from __future__ import annotations

import datetime as dt
import re
from collections.abc import Sequence
from hashlib import blake2b
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import asdict

from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.marks import KnownFailure
from splitbrain.harness.migrations.marks import upgrade_mark
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import write_atomically
from splitbrain.harness.util.text_files import read_user_text, read_user_toml

KNOWN_FAILURES_HEADER = """\
# Known failures, written by `splitbrain triage`. A campaign that finds only these does not fail.
# With status = "fixed", a campaign fails if the failure comes back. Remove an entry to make its failure new again.
# An entry covers only runs with its nodes, settings, requests and faults. Remove one of these keys to widen it.
"""


class _StoredEntry(KnownFailure, frozen=True):
    format: int | None = None


class _KnownFailuresFile(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    failure: tuple[_StoredEntry, ...] = ()


def compute_failure_group_id(signature: str) -> str:
    """Returns the id that users type to refer to a group of failures.

    The id is a short hash of the failure's label (signature), so it is the same in every campaign.
    """
    return blake2b(signature.encode(), digest_size=3).hexdigest()


def read_known_failures(path: Path) -> tuple[KnownFailure, ...]:
    """Reads the file of known failures. A missing file is treated as empty.

    Raises `UsageError` if the file is unreadable or invalid.
    """
    try:
        entries = read_user_toml(path, _KnownFailuresFile).failure
    except FileNotFoundError:
        return ()
    except OSError as error:
        raise UsageError(f"cannot read the list of known failures {path}: {error.strerror}") from error
    except (msgspec.DecodeError, RecursionError) as error:
        problem = str(error).replace("Invalid enum value", 'the status must be "known" or "fixed", not')
        problem = re.sub(r" - at `\$\.failure\[(\d+)\]\.?(.*)`", _describe_position, problem)
        raise UsageError(f"{path} is not a list of known failures: {problem}") from error
    return tuple(upgrade_mark(KnownFailure(**asdict(entry))) for entry in entries)


def _describe_position(match: re.Match[str]) -> str:
    key = f"`{match[2]}` of " if match[2] else ""
    return f" (in {key}entry {int(match[1]) + 1})"


def write_known_failures(path: Path, failures: Sequence[KnownFailure | None]) -> None:
    """Replaces the file's entries one by one, and appends the rest. None removes an entry.

    The user's comments are preserved, and so is the formatting of unchanged entries.

    Raises:
        UsageError: The existing file is invalid, or the file cannot be written.
    """
    from splitbrain.harness.util.toml_tables import append_table, edit_tables

    existing = read_known_failures(path)
    text = read_user_text(path) if path.exists() else KNOWN_FAILURES_HEADER
    kept = [*failures, *[None] * len(existing)][: len(existing)]
    changes = [None if new is None else _find_changes(old, new) for old, new in zip(existing, kept, strict=True)]
    try:
        text = edit_tables(text, "failure", changes)
    except TypeError as error:
        raise UsageError(f"{path} has entries that are not written as [[failure]], and is left as it is") from error
    for added in filter(None, failures[len(existing) :]):
        text = append_table(text, "failure", _select_stated_fields(added))
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        has_crlf = path.exists() and b"\r\n" in path.read_bytes()
        write_atomically(path, text.replace("\n", "\r\n") if has_crlf else text)
    except OSError as error:
        raise UsageError(f"cannot write the list of known failures {path}: {error.strerror}") from error


def _find_changes(old: KnownFailure, new: KnownFailure) -> dict[str, Any]:
    """The value of a key that has to go is None."""
    before, after = _select_stated_fields(old), _select_stated_fields(new)
    return {key: after.get(key) for key in before | after if before.get(key) != after.get(key)}


def _select_stated_fields(record: msgspec.Struct) -> dict[str, Any]:
    stated: dict[str, Any] = {}
    for key, value in asdict(record).items():
        if isinstance(value, ConditionSet):
            stated[key] = _select_stated_fields(value)
        elif key == "rates":
            stated[key] = list(map(_select_stated_fields, value))
        else:
            stated[key] = msgspec.to_builtins(value, builtin_types=[dt.date])
    return {key: value for key, value in stated.items() if value or key in {"signature", "failed"}}
