"""Checks the names of an adapter's custom faults, and the names in `--faults` that refer to them.

A run's settings are validated before its adapter is loaded. An unknown fault name cannot be rejected at that time,
because the adapter may define it. So such names are checked again once the adapter has been loaded.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from splitbrain.harness.adapters.shipped import SHIPPED_ADAPTERS
from splitbrain.harness.config.spec import CHAOS, FAULT_NAMES_BY_KIND
from splitbrain.harness.faults.catalog import (
    FAULT_TYPES,
    REPLACEABLE_TYPES,
    SCHEDULABLE_TYPES,
    parse_fault_type_from_name,
)
from splitbrain.harness.faults.compound.catalog import COMPOUND
from splitbrain.harness.faults.custom_fault import CUSTOM_FAULT_NAME_PATTERN
from splitbrain.harness.util.errors import UsageError, require_known_name

RESERVED_NAMES = frozenset({*FAULT_TYPES, *FAULT_NAMES_BY_KIND, CHAOS, "none"}).difference(REPLACEABLE_TYPES)


def is_shipped_adapter(system: str) -> bool:
    """Returns whether the adapter is bundled with Splitbrain.

    Bundled adapters have only one kind of node, and define no custom faults.
    """
    return system.partition(":")[0] in SHIPPED_ADAPTERS


def may_be_custom_fault(fault_type: str, system: str) -> bool:
    """Returns whether an unknown fault name could be a custom fault, defined by the user's own adapter."""
    return not is_shipped_adapter(system) and _is_valid_custom_name(fault_type)


def validate_custom_fault_names(system: str, declared_names: Collection[str], fault_names: Iterable[str]) -> None:
    """Checks that an adapter's custom faults have valid names, and that every fault in `fault_names` exists.

    Raises:
        UsageError: A declared name is malformed or taken, or a requested fault is unknown.
    """
    for name in declared_names:
        if name in RESERVED_NAMES:
            raise UsageError(f"{system} has a custom fault {name!r}, but --faults already has that word: rename it")
        if not _is_valid_custom_name(name):
            raise UsageError(
                f"{system} has a custom fault {name!r}: use lowercase letters, digits, - and _, starting with a letter"
            )
    for name in fault_names:
        fault_type = parse_fault_type_from_name(name.removeprefix("-"))
        if fault_type not in RESERVED_NAMES and fault_type not in declared_names:
            reject_bare_move(fault_type)
            require_known_name("fault", fault_type, (*SCHEDULABLE_TYPES, CHAOS, *declared_names))


def reject_bare_move(name: str) -> None:
    """Newer compound faults have no short name, since an adapter's custom fault may have it."""
    if name in COMPOUND.long_name_kinds:
        raise UsageError(f"unknown fault {name!r}; did you mean {COMPOUND.name}:{name}?")


def _is_valid_custom_name(name: str) -> bool:
    return name not in RESERVED_NAMES and CUSTOM_FAULT_NAME_PATTERN.fullmatch(name) is not None
