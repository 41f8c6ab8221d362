"""Applies `--field NAME=ROLE`, with which the user says what a field or column means.

There are two steps. *Renaming* comes before a reader guesses anything: it gives a field the standard name of its role.
A role without such a name, such as `ignored`, gets a placeholder that readers pass through. *Resolving* comes after
reading, and handles the placeholders. It also handles formats with fixed names, and *entries*: the parts of values that
are maps, which have names such as `value.metadata.revision`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import msgspec

from ..history import (
    FAIL,
    INFO,
    INVOKE,
    OK,
    History,
    HistoryError,
    Op,
    freeze,
    get_event_process,
    parse_completion_value_as_result,
)
from ..ignored_input import IgnoredKind, IgnoredTally
from ..models.embedded_keys import split_keys_from_values
from ..models.results.http_status import NOT_FOUND, http_status_to_outcome, parse_http_status_code
from ..models.revisions.version_fields import READS, is_error_field_set
from ..value_interning import thaw
from .input_limits import iter_with_budget_checks
from .reader_helpers import unwrap_jepsen_independent_transaction
from .tabular.cell_parsing import normalize_event_type, strip_and_lowercase_cell
from .tabular.column_roles import (
    OUTCOME_PLACEHOLDER_PREFIX,
    PLACEHOLDER_PREFIX,
    RESULT_OR_STATUS,
    is_start_time_column_name,
    parse_column_name,
)
from .tabular.timestamps import UNITS

ENTRY_PREFIX = "value."
_STANDARD_NAMES = {
    **{role: role for role in ("process", "value", "result", "status", "error", "time", "start", "end")},
    "function": "f",
    RESULT_OR_STATUS: RESULT_OR_STATUS,
}
VERSION_ROLES = ("version", "revision", "etag", "if-match", "if-none-match")
_OUTCOME_ROLES = ("fail-if-set", "info-if-set", "fail-unless-ok", "info-unless-ok")
_COMMON_ROLES = ("ignored", "key", "http-status", *VERSION_ROLES, *_OUTCOME_ROLES)
_FIELD_ROLES = (*_STANDARD_NAMES, *_COMMON_ROLES)
_ENTRY_ROLES = ("value", "data", *_COMMON_ROLES)
_MAX_LISTED_NAMES = 30
EXACT_KEYS = {"key": "data"}
"""Says that keys such as 7 and "7" are different. It changes no field, and only answers a question."""


def parse_field_options(options: Iterable[str]) -> dict[str, str]:
    """Maps names to roles, given the arguments of `--field`. Raises `HistoryError` if one is malformed."""
    roles = {}
    for option in options:
        name, _, role = option.rpartition("=")
        if not name:
            raise HistoryError(f"--field needs NAME=ROLE, such as bucket=key or ttl=ignored, not {option!r}")
        roles[name] = role
    return FieldRoles(roles).roles | (EXACT_KEYS if has_exact_keys(roles) else {})


def has_exact_keys(roles: Mapping[str, str]) -> bool:
    return EXACT_KEYS.items() <= roles.items()


def normalize_field_name(name: Any) -> str:
    return str(name).strip().removeprefix(":")


class FieldRoles:
    """Applies the user's roles to one history. Raises `HistoryError` if a role is unknown or does not fit."""

    def __init__(self, roles: Mapping[str, str] | None = None) -> None:
        self.roles = {normalize_field_name(name): role for name, role in (roles or {}).items()}
        if has_exact_keys(self.roles):
            del self.roles["key"]
        self.ignored = IgnoredTally()
        self._seen_names: set[str] = set()
        self._requests: dict[str, dict[str, Any]] = {}  # Each process's latest invocation in a stream.
        self._new_names: dict[tuple[Any, ...], list[Any]] = {}
        for name, role in self.roles.items():
            allowed = _ENTRY_ROLES if name.startswith(ENTRY_PREFIX) else _FIELD_ROLES
            if role not in allowed:
                raise HistoryError(f"--field: {name!r} cannot have the role {role!r}, expected {', '.join(allowed)}")

    @property
    def has_versions(self) -> bool:
        return any(role in VERSION_ROLES for role in self.roles.values())

    def rename_columns(self, header: Iterable[Any]) -> list[Any]:
        """Renames a table's columns. One that would compete with a declared column for its role becomes an extra."""
        cells = tuple(header)
        if cells not in self._new_names:
            self._new_names[cells] = self._choose_names(cells)
        return self._new_names[cells]

    def _choose_names(self, cells: Sequence[Any]) -> list[Any]:
        names = [normalize_field_name(cell) for cell in cells]
        unmatched = {strip_and_lowercase_cell(name): name for name in self.roles if name not in names}
        names = [name if name in self.roles else unmatched.get(strip_and_lowercase_cell(name), name) for name in names]
        self._seen_names.update(names)
        owners: dict[str | None, str] = {}
        for name in names:
            if (role := self.roles.get(name)) in _STANDARD_NAMES:
                owner = owners.setdefault(parse_column_name(role)[0], name)
                if owner != name:
                    raise HistoryError(f"--field: {owner!r} and {name!r} cannot both be the {role} of an operation")
        new_names = []
        for cell, name in zip(cells, names, strict=True):
            guessed_role, unit_ns = parse_column_name(name)
            role = self.roles.get(name)
            if role is None:
                new_names.append(f"{name} column" if guessed_role in owners else cell)
            elif role in {"start", "end", "time"} and unit_ns is not None:
                unit = next(unit for unit, size_ns in UNITS.items() if size_ns == unit_ns)
                new_names.append(f"{role} ({unit})")
            elif role == "http-status":
                new_names.append("http_status")
            else:
                new_names.append(_STANDARD_NAMES.get(role, _make_placeholder(name, role)))
        return new_names

    def rename_event(self, event: Any) -> Any:
        """Renames the fields of a JSON or EDN object, which may also be a whole operation."""
        if not self.roles or not isinstance(event, Mapping):
            return event
        renamed = dict(zip(self.rename_columns(event), event.values(), strict=True))
        renamed = {normalize_field_name(name): content for name, content in renamed.items()}
        if any(map(is_start_time_column_name, renamed)):
            return renamed
        if RESULT_OR_STATUS in renamed:
            raise HistoryError(f"--field: {RESULT_OR_STATUS} needs operations with a start and an end; use result")
        if "status" in self.roles.values() and "status" in renamed:
            renamed["type"] = _parse_status(renamed.pop("status"))
        is_completion = _parse_status(renamed.get("type")) in (OK, FAIL, INFO)
        if "result" in self.roles.values() and "result" in renamed and is_completion:
            renamed["value"] = renamed.pop("result")
        return renamed

    def resolve_event(self, event: Any, line: int | None) -> Any:
        """Resolves a renamed event of a stream."""
        if not self.roles or not isinstance(event, Mapping):
            return event
        record = dict(event)
        process = str(get_event_process(record))
        if record.get("type") == INVOKE:
            self._requests[process] = record
        request = self._requests.get(process, {})
        contents = self._extract_declared_fields(record, str(request.get("f")))
        self._count_ignored(contents, line)
        if "key" in self.roles.values():
            # A completion need not repeat every part of its key.
            record["key"] = self._extend_key(record.get("key"), contents) if record is request else request.get("key")
            record["value"] = self._qualify_transaction(record.get("value"), record["key"])
        self._apply_outcome(record, contents)
        return record

    def resolve_history(self, history: History) -> History:
        if not self.roles or not len(history):
            return history
        keyed = split_keys_from_values(history) if "key" in self.roles.values() else history
        resolved = History(map(self._resolve_operation, iter_with_budget_checks(keyed))).with_notes_of(history)
        resolved.ignored += self.ignored.sorted_records()
        resolved.warnings += self.check_for_missing_fields()
        return resolved

    def check_for_missing_fields(self) -> list[str]:
        """Raises `HistoryError` if a declared field never occurred. If it was to be ignored, only returns a warning."""
        warnings = []
        for name in sorted(self.roles.keys() - self._seen_names):
            message = f"--field: the history has no field {name!r}"
            if others := sorted(self._seen_names - {""})[:_MAX_LISTED_NAMES]:
                message += f"; it has {', '.join(others)}"
            if self.roles[name] != "ignored":
                raise HistoryError(message)
            warnings.append(message)
        return warnings

    def _resolve_operation(self, op: Op) -> Op:
        request = {**(op.fields or {}), "value": op.value, "node": op.node, "op": op.op}
        response = {"value": op.result, **(op.result_fields or {}), "error": op.error, "type": op.type}
        requested = self._extract_declared_fields(request, op.f)
        contents = requested | self._extract_declared_fields(response, op.f)
        self._count_ignored(contents, op.line)
        self._apply_outcome(response, contents)
        value, outcome, error = request.pop("value"), response.pop("type"), response.pop("error", None)
        node, operation_id = request.pop("node", None), request.pop("op", None)
        result, failed_result = parse_completion_value_as_result(outcome, value, response.pop("value"))
        key = self._extend_key(op.key, contents | requested)
        return msgspec.structs.replace(
            op,
            key=key,
            value=self._qualify_transaction(value, key),
            type=outcome,
            result=self._qualify_transaction(result, key),
            error=error,
            node=node,
            op=operation_id,
            returned=None if outcome == INFO else op.returned,
            fields=request or None,
            result_fields=response | (failed_result or {}) or None,
        )

    def _extract_declared_fields(self, record: dict[str, Any], f: str) -> dict[str, Any]:
        """Moves the declared fields and entries out of a request or response, and returns their contents by name."""
        contents = {}
        extract = _extract_read_entry if record.get("type") == OK and f.casefold() in READS else _extract_entry
        # Entries with the role `value` come last, because they replace the map that holds the other entries.
        for name, role in sorted(self.roles.items(), key=lambda item: item[1] == "value"):
            found: list[Any] = []
            if _make_placeholder(name, role) in record:
                found.append(record.pop(_make_placeholder(name, role)))
            elif name.startswith(ENTRY_PREFIX) and "value" in record:
                record["value"] = extract(record["value"], name.removeprefix(ENTRY_PREFIX), role, found)
            elif role not in _STANDARD_NAMES and name not in {"value", "type"} and record.get(name) is not None:
                found.append(record.pop(name))
            if found:
                self._seen_names.add(name)
                if found[0] is not None:
                    contents[name] = found[0]
        for name, content in contents.items():
            if self.roles[name] in {*VERSION_ROLES, "http-status"}:
                record[self.roles[name].replace("-", "_")] = content
        return contents

    def _count_ignored(self, contents: Mapping[str, Any], line: int | None) -> None:
        for name in contents:
            if self.roles[name] == "ignored":
                self.ignored.add(IgnoredKind.FIELD, name, line)

    def _extend_key(self, key: Any, contents: Mapping[str, Any]) -> Any:
        parts = [freeze(contents[name]) for name, role in self.roles.items() if role == "key" and name in contents]
        if key is not None or not parts:
            parts.append(key)
        return parts[0] if len(parts) == 1 else tuple(parts)

    def _qualify_transaction(self, value: Any, key: Any) -> Any:
        """Adds a declared key to each step of a transaction, whose models look only at the keys of the steps."""
        if key is None or "key" not in self.roles.values():
            return value
        pair = [thaw(key), value]
        qualified = unwrap_jepsen_independent_transaction(pair)
        return value if qualified is pair else qualified

    def _apply_outcome(self, response: dict[str, Any], contents: Mapping[str, Any]) -> None:
        for name, content in contents.items():
            if self.roles[name] not in _OUTCOME_ROLES:
                continue
            outcome, _, test = self.roles[name].partition("-")
            has_failed = is_error_field_set(content) if test == "if-set" else not _is_success(name, content)
            if not has_failed:
                continue
            if response.get("error") is None:
                response["error"] = content
            if response.get("type") == OK:
                stated = _parse_status(content)
                response["type"] = stated if stated in (FAIL, INFO) else outcome


def _make_placeholder(name: str, role: str) -> str:
    return (OUTCOME_PLACEHOLDER_PREFIX if role in _OUTCOME_ROLES else PLACEHOLDER_PREFIX) + name


def _parse_status(content: Any) -> Any:
    return normalize_event_type(normalize_field_name(content))


def _is_success(name: str, content: Any) -> bool:
    if (code := parse_http_status_code(content)) is not None:
        return code == NOT_FOUND or http_status_to_outcome(code) == OK
    is_return_code = "code" in name.casefold() or "status" in name.casefold()
    words = {"true", "yes", "0" if is_return_code else "1"}
    return strip_and_lowercase_cell(content) in words or _parse_status(content) == OK


def _extract_read_entry(result: Any, path: str, role: str, found: list[Any]) -> Any:
    """Like `_extract_entry`, but a list's items are numbered from 0, and a record without its value is nil."""
    if isinstance(result, list) and path.isdecimal() and int(path) < len(result):
        found.append(result[int(path)])
        return found[0] if role == "value" else result
    rest = _extract_entry(result, path, role, found)
    if role == "value" and not found and isinstance(result, Mapping):
        return None
    return rest


def _extract_entry(value: Any, path: str, role: str, found: list[Any]) -> Any:
    """Appends the entry at a dotted path to `found`, and returns what remains of the value for this role."""
    if isinstance(value, list):
        return [_extract_entry(item, path, role, found) for item in value]
    if not isinstance(value, Mapping):
        return value
    rest = dict(value)
    for key, content in value.items():
        name = normalize_field_name(key)
        if name == path:
            found.append(rest.pop(key))
        elif path.startswith(f"{name}."):
            content = rest[key] = _extract_entry(content, path.removeprefix(f"{name}."), role, found)
        else:
            continue
        if role == "value" and found:
            return content
    return value if role == "data" else rest
