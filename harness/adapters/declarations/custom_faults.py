"""Defines `CustomFault`, the base class of user-defined faults, and runs its methods in a client process.

docs/custom-faults.md is the reference. This module runs in the adapter's environment, so it uses only the standard
library and msgspec.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from enum import StrEnum
from random import Random
from typing import Any

import msgspec

from splitbrain.harness.adapters.api import Node, NotDone, System, start_operation_trace

MAX_EVIDENCE_LENGTH = 500


class CustomFault:
    """The base class of user-defined faults, such as resharding or a backup. Adapters list them in `custom_faults`.

    The harness creates a new instance each time that it injects the fault. So `do` can store data in `self` for
    `evidence` and `undo` to use.

    Each method gets the target node as `node`, and must return within `node.seconds`. It runs in the same process as
    that node's clients, and may be `async`.
    """

    system: Any
    """The adapter, with its `settings`. It is set before `do` is called."""

    def do(self, node: Node, nodes: Sequence[Node], rng: Random) -> Any:
        """Injects the fault. Random choices must come from `rng`, so that a replay repeats them.

        Raise `NotDone` if nothing was changed, and the harness should try again on another node or later.
        """
        raise NotImplementedError

    def evidence(self, node: Node, nodes: Sequence[Node]) -> Any:
        """Queries the store for evidence that the fault took effect. Returns it as a short text, or else None."""
        raise NotImplementedError

    def undo(self, node: Node, nodes: Sequence[Node]) -> Any:
        """Reverts what `do` did. It is called when the fault ends, even if `do` has failed halfway.

        If this method fails, the harness retries it for a limited time.
        """


class CustomFaultStep(StrEnum):
    """The names of the three methods that the harness calls on a user-defined fault (`CustomFault`)."""

    DO = "do"
    EVIDENCE = "evidence"
    UNDO = "undo"


class CustomFaultDeclaration(msgspec.Struct, frozen=True):
    """Describes a custom fault to the harness, which never imports the adapter's code."""

    has_undo: bool


def format_custom_fault_method_name(name: str, step: CustomFaultStep) -> str:
    """Returns the name under which the harness calls a method of a custom fault, such as "reshard.do"."""
    return f"{name}.{step}"


def is_custom_fault_method(method: str) -> bool:
    return "." in method


class CustomFaultRunner:
    """Runs the methods of user-defined faults when the harness asks for them.

    It keeps one `CustomFault` object for each injected fault, so that `do`, `evidence` and `undo` share their state.
    """

    def __init__(self, system: System, await_result: Callable[[Any, float], Any]) -> None:
        """Creates the runner. `await_result` waits for the result of an `async` method."""
        self._system = system
        self._await_result = await_result
        self._instances_by_fault_id: dict[str, CustomFault] = {}

    def call(self, method: str, node: Node, nodes: Sequence[Node], fault_id: str, seed: int) -> str | None:
        """Calls one method of a user-defined fault. For example, "reshard.do" calls `do` of the fault "reshard".

        A fault has three methods, and the return value depends on which one is called:

        - `do` injects the fault. The result is None, or the error message if `do` raised `NotDone`.
        - `evidence` checks that the fault has worked. The result is its evidence as text, or None if there is none.
        - `undo` heals the fault. The result is None.

        Any other exception is passed on to the caller.
        """
        name, _, step = method.partition(".")
        if step == CustomFaultStep.DO:
            return self._start_fault(name, node, nodes, fault_id, seed)
        instance = self._instances_by_fault_id[fault_id]
        result = self._await_result(getattr(instance, step)(node, nodes), node.seconds)
        if step == CustomFaultStep.EVIDENCE and result:
            return _format_evidence(result)
        return None

    def _start_fault(self, name: str, node: Node, nodes: Sequence[Node], fault_id: str, seed: int) -> str | None:
        classes: Mapping[str, type[CustomFault]] = self._system.custom_faults
        instance = self._instances_by_fault_id[fault_id] = classes[name]()
        instance.system = self._system
        # Start tracking HTTP requests, so that `http_request` can raise `Unreachable` if the fault's first request
        # cannot connect. That exception tells the harness that the fault changed nothing.
        start_operation_trace()
        try:
            self._await_result(instance.do(node, nodes, Random(seed)), node.seconds)  # noqa: S311 - not for security
        except NotDone as error:
            return str(error) or type(error).__name__
        return None


def _format_evidence(result: object) -> str:
    if result is True:
        return "evidence() returned True"
    text = result.decode(errors="replace") if isinstance(result, bytes) else str(result)
    return " ".join(text.split())[:MAX_EVIDENCE_LENGTH]
