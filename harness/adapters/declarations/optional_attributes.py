"""Reads and validates an adapter's optional attributes, such as `maintenance` and `custom_faults`.

This module runs in the adapter's environment, so it uses only the standard library.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Mapping, Sequence
from typing import Any

from splitbrain.harness.adapters.api import System
from splitbrain.harness.adapters.declarations.custom_faults import CustomFault, CustomFaultDeclaration, CustomFaultStep
from splitbrain.harness.adapters.protocol_clients.base import NOT_IN_CLIENT, ProtocolClient, is_external_cluster
from splitbrain.harness.adapters.protocols.ordered import OrderedGuarantees
from splitbrain.harness.adapters.source_lines import locate_method_definition
from splitbrain.workloads.ordered.kinds import OPT_IN_KINDS, REQUEST_KINDS

EXPECTED_SHAPES: dict[str, tuple[tuple[type, ...], str]] = {
    "varied": ((Mapping,), 'a dict such as {"snapshot_count": (10, 1000)}'),
    "maintenance": ((list, tuple), 'a list of method names such as ["compact"]'),
    "request_kinds": ((Mapping,), 'a dict such as {"value:large": "values of 1 MB"}'),
    "skip_requests": ((list, tuple, Mapping), 'a list of kinds of request such as ["cas:missing-key"]'),
    "external_requests": ((list, tuple), 'a list of kinds of request such as ["value:large"]'),
    "full_store_errors": ((list, tuple), 'a list of regular expressions such as ["out of space"]'),
    "log_errors": ((list, tuple), 'a list of regular expressions such as ["data corruption"]'),
    "log_ignore": ((list, tuple), 'a list of regular expressions such as ["expected panic"]'),
    "expected_crashes": ((list, tuple), 'a list of regular expressions such as ["panic: cannot sync"]'),
    "custom_faults": ((Mapping,), 'a dict from names to subclasses of CustomFault, such as {"reshard": Reshard}'),
    "reuses_builds": ((bool,), "True or False"),
    "build_outputs": ((list, tuple), 'a list of paths such as ["target/release/my-store", "config/*.toml"]'),
}
MAY_HARM_BYSTANDERS = (
    "they may harm other users of the cluster; to send them, list them in the adapter's external_requests"
)
CUSTOM_FAULT_PARAMETERS = {
    CustomFaultStep.DO: ("node", "nodes", "rng"),
    CustomFaultStep.EVIDENCE: ("node", "nodes"),
    CustomFaultStep.UNDO: ("node", "nodes"),
}


class DeclarationError(Exception):
    """An optional attribute of an adapter, such as `maintenance`, is invalid."""


def _read_declaration(adapter: System, name: str) -> Any:
    """Returns None if the adapter does not declare the attribute."""
    types, expected = EXPECTED_SHAPES[name]
    value = getattr(adapter, name, None)
    if value is not None and not isinstance(value, types):
        found = "a method" if inspect.ismethod(value) else repr(value)
        raise DeclarationError(f"{name} is {found}; it must be {expected}")
    return value


def read_flag(adapter: System, name: str) -> bool:
    return bool(_read_declaration(adapter, name))


def read_build_outputs(adapter: System) -> list[str]:
    outputs = list(_read_declaration(adapter, "build_outputs") or ())
    for output in outputs:
        if not isinstance(output, str) or not output or output.startswith("/"):
            raise DeclarationError(f"build_outputs has {output!r}; it must list paths from `repository`, as strings")
    if outputs and not adapter.repository:
        raise DeclarationError("build_outputs needs the attribute `repository`")
    return outputs


def read_candidate_values_of_random_settings(
    adapter: System, allowed_values: Mapping[str, Sequence[Any]]
) -> dict[str, list[Any]]:
    """Validates and returns the adapter's attribute `varied`, which lists the candidate values of randomized settings.

    For example, `{"snap_count": (10, 100)}` lets a run pick 10 or 100. `allowed_values` maps each of the adapter's
    settings to its permitted values, with the default first.
    """
    varied = {}
    for name, values in (_read_declaration(adapter, "varied") or {}).items():
        if name not in allowed_values and _replaces_inherited_settings(type(adapter)):
            continue
        if name not in allowed_values:
            raise DeclarationError(f"varied names {name!r}, which is not a setting; add its default to `settings`")
        if not isinstance(values, list | tuple | range) or not values:
            raise DeclarationError(f"varied[{name!r}] is {values!r}; it must be a list of at least one value")
        for value in values:
            _validate_varied_value(name, value, allowed_values[name])
        varied[name] = list(values)
    return varied


def _replaces_inherited_settings(adapter_class: type[System]) -> bool:
    """Returns whether an adapter class defines its own `settings`, but inherits `varied` from a base class.

    `varied` lists the settings whose values a run picks at random. An inherited list refers to the base class's
    settings, which this class may no longer have.
    """
    nearest = next(base for base in adapter_class.__mro__ if {"settings", "varied"} & vars(base).keys())
    return "varied" not in vars(nearest)


def _validate_varied_value(name: str, value: object, allowed: Sequence[Any]) -> None:
    """Raises `DeclarationError` if a possible value of a randomized setting has the wrong type or is not allowed.

    Each value must be valid for `--set`, because a run records its random choices as `--set` options for replay.
    """
    default = allowed[0]
    if not isinstance(value, bool | int | float | str):
        raise DeclarationError(f"varied[{name!r}] has {value!r}; values must be numbers, strings or booleans")
    expected = type(default) if type(default) in {bool, int, float} else str
    if type(value) is not expected and (type(value), expected) != (int, float):
        raise DeclarationError(
            f"varied[{name!r}] has {value!r}; values must have the type {expected.__name__}, like {default!r}"
        )
    if len(allowed) > 1 and value not in allowed:
        raise DeclarationError(
            f"varied[{name!r}] has {value!r}, but settings allows only {', '.join(map(repr, allowed))}"
        )


def read_maintenance_actions(adapter: System) -> list[str]:
    """Returns the names of the adapter's methods for maintenance tasks, such as a compaction."""
    actions = _read_declaration(adapter, "maintenance") or ()
    if is_external_cluster(adapter.settings):
        # A shipped class narrows its own list. What the user lists stays as it is.
        owner = next((owner for owner in (adapter, *type(adapter).__mro__) if "maintenance" in vars(owner)), adapter)
        actions = vars(owner).get("_external_maintenance", actions)
    for action in actions:
        if not isinstance(action, str):
            raise DeclarationError(f"maintenance has {action!r}; it must list the names of methods, as strings")
        if not has_method_with_node_argument(adapter, action):
            raise DeclarationError(f"maintenance names {action!r}, but there is no method {action}(self, node)")
    return list(dict.fromkeys(actions))


def read_custom_faults(adapter: System) -> dict[str, CustomFaultDeclaration]:
    """Validates the adapter's user-defined faults (`custom_faults`), and returns their declarations by name."""
    classes = _read_declaration(adapter, "custom_faults") or {}
    declarations = {}
    for name, fault_class in classes.items():
        if not isinstance(name, str) or not isinstance(fault_class, type) or not issubclass(fault_class, CustomFault):
            _, expected = EXPECTED_SHAPES["custom_faults"]
            raise DeclarationError(f"custom_faults has {name!r}: {fault_class!r}; it must be {expected}")
        _validate_custom_fault_class(fault_class)
        declarations[name] = CustomFaultDeclaration(has_undo=fault_class.undo is not CustomFault.undo)
    return declarations


def _validate_custom_fault_class(fault_class: type[CustomFault]) -> None:
    """Raises `DeclarationError` if a user-defined fault class lacks a required method or has a wrong signature."""
    subject = f"custom_faults has {fault_class.__name__}"
    try:
        inspect.signature(fault_class).bind()
    except TypeError as error:
        raise DeclarationError(f"{subject}, whose __init__ must work without arguments: {error}") from error
    for step, parameters in CUSTOM_FAULT_PARAMETERS.items():
        method = getattr(fault_class, step)
        signature = f"{step}(self, {', '.join(parameters)})"
        if not callable(method) or (method is getattr(CustomFault, step) and step is not CustomFaultStep.UNDO):
            raise DeclarationError(f"{subject}, which has no method {signature}")
        try:
            inspect.signature(method).bind("self", *parameters)
        except TypeError as error:
            raise DeclarationError(
                f"{subject}, whose method must be {signature} ({locate_method_definition(method)})"
            ) from error


def read_request_kinds(adapter: System, name: str) -> dict[str, str]:
    """Returns the attribute `request_kinds` with its descriptions, or `skip_requests` with its reasons."""
    kinds = _read_declaration(adapter, name) or {}
    for kind in kinds:
        if not isinstance(kind, str) or not re.fullmatch(r"[\w:.-]+", kind):
            raise DeclarationError(f"{name} has {kind!r}; a kind of request is a name such as 'cas:missing-key'")
    implied = {}
    if name == "skip_requests":
        undeclared = _list_undeclared_ordered_requests(adapter)
        implied = dict.fromkeys(_list_withheld_requests(adapter), MAY_HARM_BYSTANDERS) | undeclared
    if isinstance(kinds, Mapping):
        return implied | {kind: str(text) for kind, text in kinds.items()}
    return implied | dict.fromkeys(kinds, "skipped by the adapter")


def _list_withheld_requests(adapter: System) -> list[str]:
    """Returns the kinds that an external cluster does not get: they are neither declared harmless nor asked for."""
    asked = list(_read_declaration(adapter, "external_requests") or ())
    known = [*REQUEST_KINDS, *read_request_kinds(adapter, "request_kinds")]
    if unknown := [kind for kind in asked if kind not in known]:
        raise DeclarationError(f"external_requests has {unknown[0]!r}; see `list requests --system ADAPTER` for names")
    if not is_external_cluster(adapter.settings):
        return []
    kinds = []
    if hasattr(adapter, "ordered_compact") and "compact" not in getattr(adapter, "ordered_requests", ()):
        kinds.append("compact")
    if shipped := next((base for base in type(adapter).__mro__ if "_harmless_requests" in vars(base)), None):
        # What a subclass has added is the user's own.
        offered = list(getattr(shipped, "request_kinds", ()))
        if hasattr(shipped, "ordered_get"):
            offered += getattr(shipped, "ordered_requests", ())
            offered += [kind for kind in REQUEST_KINDS if kind not in OPT_IN_KINDS and kind != "compact"]
        kinds += [kind for kind in offered if kind in known and kind not in vars(shipped)["_harmless_requests"]]
    return [kind for kind in kinds if kind not in asked]


def _list_undeclared_ordered_requests(adapter: System) -> dict[str, str]:
    if not hasattr(adapter, "ordered_get") and not hasattr(adapter, "ordered_requests"):
        return {}
    for name, guarantee in OrderedGuarantees.of_adapter(adapter)._asdict().items():
        if type(guarantee) is not bool:
            raise DeclarationError(f"{name} is {guarantee!r}; it must be True or False")
    declared = getattr(adapter, "ordered_requests", ())
    if not isinstance(declared, list | tuple | set | frozenset):
        raise DeclarationError(f'ordered_requests is {declared!r}; it must be a list such as ["put:if-absent"]')
    for kind in declared:
        if str(kind) not in REQUEST_KINDS:
            raise DeclarationError(f"ordered_requests has {kind!r}; it can have {', '.join(OPT_IN_KINDS)}")
    reasons = dict.fromkeys(OPT_IN_KINDS, "not in the adapter's ordered_requests")
    if isinstance(adapter, ProtocolClient):
        inherited = [getattr(base, "ordered_requests", ()) for base in type(adapter).__mro__]
        offered = {kind for kinds in inherited if isinstance(kinds, Sequence) for kind in kinds}
        reasons |= dict.fromkeys(reasons.keys() - offered, NOT_IN_CLIENT)
    has_timed_scans = hasattr(adapter, "lease_scan") or hasattr(adapter, "expiry_scan")
    if has_timed_scans and not OrderedGuarantees.of_adapter(adapter).scans_are_fresh:
        reasons["scan:timed"] = "listings may be stale"
    if not any(kind.endswith(":if-version") for kind in declared):
        reasons["key:missing"] = reasons["put:if-version"]
    return {kind: reason for kind, reason in reasons.items() if kind not in declared}


def read_log_patterns(adapter: System, name: str) -> list[str]:
    """Validates and returns the regular expressions in the adapter's attribute of that name, such as `log_errors`."""
    patterns = list(_read_declaration(adapter, name) or ())
    for pattern in patterns:
        if not isinstance(pattern, str):
            raise DeclarationError(f"{name} has {pattern!r}; it must list regular expressions, as strings")
        try:
            expression = re.compile(pattern)
        except re.error as error:
            raise DeclarationError(f"{name} has {pattern!r}, which is not a regular expression: {error}") from error
        if expression.search(""):
            raise DeclarationError(f"{name} has {pattern!r}, which matches even an empty line")
    return patterns


def has_method_with_node_argument(adapter: System, name: str) -> bool:
    """Returns whether the adapter has a method that can be called with a node as its only argument."""
    if not callable(getattr(type(adapter), name, None)):
        return False
    try:
        inspect.signature(getattr(adapter, name)).bind("node")
    except (TypeError, ValueError):
        return False
    return True
