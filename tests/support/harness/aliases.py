"""Makes and reads the aliases of failures, and the marks of earlier formats."""

from __future__ import annotations

from typing import Any

from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.diagnosis.findings import Alias, Finding
from splitbrain.harness.diagnosis.marks import KnownFailure
from splitbrain.harness.migrations.marks import upgrade_mark
from splitbrain.harness.migrations.namings import Naming

NAMING_BY_RELEASE = {
    "1.0": Naming.PREFIXES,
    "1.1": Naming.MESSAGES,
    "1.2": Naming.CRASH_SITES,
    "1.3": Naming.OWN_FRAMES,
}
ALL_NAMINGS = tuple(map(int, Naming))


def make_aliases(release: str, *signatures: str) -> tuple[Alias, ...]:
    return tuple(Alias(int(NAMING_BY_RELEASE[release]), each, varies=release == "1.0") for each in signatures)


def list_aliases(named: Finding | Failure, release: str) -> list[str]:
    return [alias.signature for alias in named.aliases if alias.naming == NAMING_BY_RELEASE[release]]


def make_old_mark(signature: str, *values: Any, **fields: Any) -> KnownFailure:
    """Returns an entry as it is loaded if it has no `format`, or an earlier one."""
    fields.setdefault("format", None)
    return upgrade_mark(KnownFailure(signature, *values, **fields))
