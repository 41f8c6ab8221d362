"""Numbers the rules by which releases have named failures. The `format` of a mark is such a number too."""

from __future__ import annotations

from collections.abc import Iterator
from enum import IntEnum
from typing import Any

import msgspec

from splitbrain.harness.diagnosis.findings import Alias
from splitbrain.harness.diagnosis.signatures import parse_signature
from splitbrain.harness.outcome import Check

RENAMED_CHECKS = frozenset({Check.EXIT, Check.LOG, Check.ASSERTION, Check.LIVENESS})


class Naming(IntEnum):
    """How each differs from the next."""

    PREFIXES = 1  # up to 1.0: A node's error was cut short, at a place that depended on the length of its paths.
    MESSAGES = 2  # 1.1: A crash was named after its message alone.
    CRASH_SITES = 3  # 1.2: A crash could have another site or gist.
    OWN_FRAMES = 4  # 1.3: A name could come from a line nearby, or lack a number. The marks of 1.4 match these too.


def list_needed_namings(signature: str, *, has_own_frames: bool) -> tuple[int, ...]:
    """Takes the failure of a stored run or scenario. Other bugs may share the name that release 1.2 gave a crash."""
    if signature and parse_signature(signature).rule not in RENAMED_CHECKS:
        return ()
    return tuple(int(each) for each in Naming if not (has_own_frames and each is Naming.CRASH_SITES))


def upgrade_names(stored: Any) -> Any:
    """Takes any decoded JSON. Releases 1.1 to 1.4 stored a crash's other names in one field for each release."""
    if isinstance(stored, list):
        return list(map(upgrade_names, stored))
    if not isinstance(stored, dict):
        return stored
    upgraded = {key: upgrade_names(value) for key, value in stored.items()}
    if aliases := list(_list_stored_aliases(stored)):
        upgraded["aliases"] = msgspec.to_builtins(aliases)
    return upgraded


def make_varying_alias(check: str, rule: str, error: str) -> Alias:
    """Takes a node's error as releases before 1.0 wrote it, and the check and rule of its finding."""
    parts = check, "" if check == Check.LOG else rule, error
    return Alias(int(Naming.PREFIXES), "/".join(filter(None, parts)), varies=True)


def _list_stored_aliases(record: dict[str, Any]) -> Iterator[Alias]:
    if error := record.get("earlier_error"):
        yield make_varying_alias(str(record.get("check")), str(record.get("rule", "")), str(error))
    if isinstance(names := record.get("former_signatures"), list):
        yield from (Alias(int(Naming.MESSAGES), name) for name in names)
    for naming, key in ((Naming.CRASH_SITES, "signature_in_1_2"), (Naming.OWN_FRAMES, "signature_in_1_3")):
        if name := record.get(key):
            yield Alias(int(naming), name)
