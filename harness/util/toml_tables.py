"""Edits an array of tables in a TOML file that users edit too. Their comments and their layout stay."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import tomlkit
from tomlkit.items import AoT, Table


def format_table(name: str, values: Mapping[str, Any], comment: str = "") -> str:
    """Returns one `[[name]]`. The comment stands beside that header, and must be one printable line."""
    table = tomlkit.table()
    table.update({key: _make_inline(value) for key, value in values.items()})
    if comment:
        table.comment(comment)
    return tomlkit.dumps({name: AoT([table])})


def append_table(text: str, name: str, values: Mapping[str, Any], comment: str = "") -> str:
    return f"{text.rstrip()}\n\n{format_table(name, values, comment)}"


def edit_tables(text: str, name: str, changes: Sequence[Mapping[str, Any] | None]) -> str:
    """Takes the changes of each `[[name]]`. None removes a key, or a whole table.

    Raises `TypeError` if the tables are written in another way.
    """
    document = tomlkit.parse(text)
    tables = document.get(name, AoT([]))
    if not isinstance(tables, AoT):
        raise TypeError(name)
    between = ""  # The comments after a table describe the next one.
    for table, changed in zip(list(tables), changes, strict=True):
        if changed is None:
            between += _pop_trailing_lines(table).lstrip("\n")
            continue
        table.trivia.indent, between = between + table.trivia.indent, _pop_trailing_lines(table)
        for key, value in changed.items():
            if value is not None:
                table[key] = _make_inline(value)
            elif key in table:
                del table[key]
    for index in reversed([index for index, changed in enumerate(changes) if changed is None]):
        del tables[index]
    if not tables:  # It would be written as an empty array, which no table may follow.
        document.pop(name, None)
    return tomlkit.dumps(document) + between


def _pop_trailing_lines(table: Table) -> str:
    body, text = table.value.body, ""
    while body and body[-1][0] is None:
        text = body.pop()[1].as_string() + text
    last = body[-1][1] if body else None
    inner = last[-1] if isinstance(last, AoT) and last else last
    return _pop_trailing_lines(inner) + text if isinstance(inner, Table) else text


def _make_inline(value: Any) -> Any:
    """A list of tables gets one line for each."""
    if isinstance(value, dict):
        table = tomlkit.inline_table()
        table.update({key: _make_inline(each) for key, each in value.items()})
        return table
    if isinstance(value, list | tuple):
        array = tomlkit.array()
        array.extend(map(_make_inline, value))
        return array.multiline(multiline=any(isinstance(each, dict) for each in value))
    return value
