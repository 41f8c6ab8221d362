"""Reads what the harness has to know about the protocol client that an adapter inherits."""

from __future__ import annotations

import inspect

import msgspec

from splitbrain.harness.adapters.api import System
from splitbrain.harness.adapters.client_program.client_program_config import find_client_program
from splitbrain.harness.adapters.declarations.optional_attributes import DeclarationError
from splitbrain.harness.adapters.protocol_clients.base import ProtocolClient

CLIENTS_PACKAGE = ProtocolClient.__module__.rpartition(".")[0]
# An adapter may override these without changing how operations are sent.
SETUP_METHODS = frozenset(
    {"begin", "command", "describe_assumptions", "is_leader", "leads", "list_probes", "prepare", "ready", "version"}
    | {"list_client_caveats", "measure_capacity"}
)


class ProtocolDeclaration(msgspec.Struct, frozen=True):
    assumptions: dict[str, str]
    """By the attribute that changes each."""
    inherited_methods: tuple[str, ...]
    """The client's methods. It is empty if the adapter overrides one, since they depend on each other."""
    client_methods: tuple[str, ...] = ()
    """The client's methods, whatever the adapter does with them."""


def list_client_members(adapter: System) -> dict[str, object]:
    """Returns the attributes and methods of the adapter's protocol client, without the adapter's changes."""
    client = next((base for base in type(adapter).__mro__ if base.__module__.startswith(CLIENTS_PACKAGE)), System)
    classes = [base for base in reversed(client.__mro__) if base not in System.__mro__]
    return {name: value for base in classes for name, value in vars(base).items() if not name.startswith("__")}


def read_protocol_declaration(adapter: System) -> ProtocolDeclaration | None:
    """Raises `DeclarationError` if the adapter gives one of the client's attributes an invalid value."""
    if not isinstance(adapter, ProtocolClient):
        return None
    members = {"connect": System.connect, **list_client_members(adapter)}
    for name, default in members.items():
        if type(default) in {bool, str} and not isinstance(getattr(adapter, name, default), type(default)):
            raise DeclarationError(f"{name} must be {'text in quotes' if type(default) is str else 'True or False'}")
    if adapter.skip_probes and not set(adapter.skip_probes).issubset(adapter.list_probes()):
        names = ", ".join(adapter.list_probes())
        raise DeclarationError(f"skip_probes is {adapter.skip_probes!r}; it must be a list from {names}")
    methods = [name for name, value in members.items() if inspect.isfunction(value) and name not in SETUP_METHODS]
    is_changed = any(inspect.getattr_static(adapter, name) is not members[name] for name in methods)
    return ProtocolDeclaration(
        adapter.describe_assumptions(),
        () if is_changed or find_client_program(adapter) else tuple(methods),
        tuple(methods),
    )
