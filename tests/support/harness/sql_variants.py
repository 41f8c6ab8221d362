"""Checks with one client that every variant of a dialect does what its step says."""

from __future__ import annotations

from itertools import product

from splitbrain.harness.adapters.sql.dialect import SERIALIZABLE
from splitbrain.harness.adapters.sql.session import Session
from splitbrain.harness.adapters.sql.varied import SpelledStep, VariedSql

AWKWARD_TEXT = "it's 100% \\ :k {t} <a|b> ? é"


def list_wrong_variants(session: Session, namespace: str = "") -> list[str]:
    """Tries each spelling on each schema and in each style."""
    dialect = session.dialect
    sql = VariedSql(dialect, {"disabled_requests": []}, SERIALIZABLE, namespace)
    sql.create_tables(session)
    sql.create_tables(session)
    styles = [style for style in dialect.styles if not style.is_read_only]
    places = [*product(dialect.schemas, styles[:1]), *product(dialect.schemas[:1], styles[1:])]
    spellings = [*product(dialect.reads, dialect.updates[:1]), *product(dialect.reads[:1], dialect.updates[1:])]
    wrong = []
    for number, ((schema, style), (read, update)) in enumerate(product(places, spellings)):
        if read.needs in schema.lacks or update.needs in schema.lacks:
            continue
        steps = [("r", ""), ("append", "1"), ("append", AWKWARD_TEXT), ("r", ""), ("w", "2"), ("r", "")]
        spelled = [SpelledStep(f, f"k{number}", value, schema, read if f == "r" else update) for f, value in steps]
        try:
            found: object = [
                *sql.run_spelled_steps(session, style, spelled[:2]),
                *sql.run_spelled_steps(session, style, spelled[2:]),
            ]
        except Exception as error:  # noqa: BLE001 - The list should be complete.
            found = error
        if found != [None, "1" + AWKWARD_TEXT, "2"]:
            wrong.append(f"{schema.name}{style.name} {read.name}{update.name}: {found!r}")
    return wrong
