"""The records that describe a dialect of SQL.

A *variant* is one of several equivalent choices: a schema, a style of transaction, or a *spelling* of a step. Each is
the kind of request `sql:NAME`. The first of each list has no name, and is always on.

Every table has the key `k`, a copy of it in `sk`, and the value `v`. Statements are templates:

    {t}      the table
    :k, :v   the step's key and value
    :old     the value that the spelling's `before` has read; an attempt that needs it is skipped if there was no row
    <a|b>    the new value: `b` in a write, and `a` followed by `b` in an append
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from enum import Enum, auto

READ_COMMITTED = "read committed"
REPEATABLE_READ = "repeatable read"
SERIALIZABLE = "serializable"
LEVELS = (READ_COMMITTED, REPEATABLE_READ, SERIALIZABLE)


class Binding(Enum):
    """How values reach the server."""

    LITERALS = auto()
    PARAMETERS = auto()
    PREPARED = auto()


@dataclass(frozen=True)
class Variant:
    name: str
    description: str
    _: KW_ONLY
    levels: Collection[str] = LEVELS
    """The isolation levels at which it is equivalent to the others."""

    @property
    def kind(self) -> str:
        return f"sql:{self.name}"


@dataclass(frozen=True)
class Schema(Variant):
    statements: Sequence[str]
    lacks: Collection[str] = ()
    """The features that spellings cannot use on this table."""


@dataclass(frozen=True)
class Spelling(Variant):
    attempts: Sequence[str]
    """Sent in turn until one returns or changes a row. If none of an update does, the transaction is rolled back."""
    before: Sequence[str] = ()
    after: Sequence[str] = ()
    needs: str = ""
    """A feature that some schemas lack."""
    locks: bool = False
    """Whether a read is refused in a read-only transaction."""
    survives_duplicate: bool = False
    """Whether inserts run in a savepoint, so that the next attempt follows if the key exists."""


@dataclass(frozen=True)
class Style(Variant):
    begin: Sequence[str] | None = None
    """Replaces the session's way to begin. `{level}` is the isolation level."""
    setup: Sequence[str] = ()
    before_step: Sequence[str] = ()
    after_step: Sequence[str] = ()
    binding: Binding = Binding.LITERALS
    is_read_only: bool = False
    autocommits: bool = False
    """Whether a transaction of one statement is sent alone. The session's default level then applies."""


def quote_text(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"


@dataclass(frozen=True)
class Dialect:
    schemas: Sequence[Schema]
    styles: Sequence[Style]
    reads: Sequence[Spelling]
    updates: Sequence[Spelling]
    concatenation: str = "{} || {}"
    quote: Callable[[str], str] = quote_text

    def list_optional_variants(self) -> list[Variant]:
        variants: list[Variant] = [*self.schemas, *self.styles, *self.reads, *self.updates]
        return [variant for variant in variants if variant.name]

    def describe_request_kinds(self) -> dict[str, str]:
        return {variant.kind: variant.description for variant in self.list_optional_variants()}

    def add_unsuitable_kinds(self, skipped: Sequence[str] | Mapping[str, str], level: str) -> dict[str, str]:
        """Returns an adapter's `skip_requests` together with the kinds that the isolation level rules out."""
        reasons = dict(skipped) if isinstance(skipped, Mapping) else dict.fromkeys(skipped, "skipped by the adapter")
        kinds = [variant.kind for variant in self.list_optional_variants() if level not in variant.levels]
        return dict.fromkeys(kinds, f"not equivalent at {level}") | reasons
