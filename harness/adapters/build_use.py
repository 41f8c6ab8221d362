"""Finds out whether an adapter uses the build that the user has chosen, by watching it prepare and start its nodes.

Otherwise a run would test the default build under another's name. This runs in the loader's own process.
"""

from __future__ import annotations

import inspect
import os
import signal
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

from splitbrain.harness.adapters.api import Node, Nodes, System
from splitbrain.harness.process.tree import descendant_pids, signal_process_tree
from splitbrain.harness.topology import Topology

WATCHED_ATTRIBUTES = frozenset({"build", "source"})
UNTELLING_READERS = ("splitbrain.harness.adapters.loader", "splitbrain.harness.adapters.client_program")

_read_attributes: set[str] = set()


def watch_build_attributes() -> None:
    """Lasts until the process ends."""

    def read_attribute(system: System, name: str) -> Any:
        if name in WATCHED_ATTRIBUTES:
            reader = getattr(sys._getframe(1).f_globals.get("__spec__"), "name", "")  # noqa: SLF001 - It is documented.
            if not reader.startswith(UNTELLING_READERS):
                _read_attributes.add(name)
        return object.__getattribute__(system, name)

    System.__getattribute__ = read_attribute  # type: ignore[method-assign, assignment]


@contextmanager
def ignore_reads() -> Iterator[None]:
    """For code that decides nothing about what runs, such as `version`."""
    earlier = set(_read_attributes)
    yield
    _read_attributes.intersection_update(earlier)


def is_attribute_used(system: System, name: str, topology: Topology) -> bool:
    """Asks for the nodes' commands if need be. An adapter that cannot give them yet has the benefit of the doubt."""
    if name in _read_attributes or type(system).command is System.command:
        return name in _read_attributes
    system.settings = {"run": "trial", "workloads": [], **system.settings}
    earlier_pids = descendant_pids(os.getpid())
    with tempfile.TemporaryDirectory(prefix="splitbrain-", ignore_cleanup_errors=True) as folder:
        nodes = _make_nodes(topology, Path(folder))
        try:
            for node in (replace(each, first_start=is_first) for is_first in (True, False) for each in nodes):
                system.command(node, nodes)
                if inspect.ismethod(system.environment):
                    system.environment(node)
                if name in _read_attributes:
                    return True
        except Exception:  # noqa: BLE001 - The run reports a lasting error, with its line.
            return True
        finally:
            for pid in descendant_pids(os.getpid()) - earlier_pids:  # such as a helper for the node
                signal_process_tree(pid, signal.SIGKILL)
    return False


def _make_nodes(topology: Topology, folder: Path) -> tuple[Node, ...]:
    nodes = []
    for octet, name in enumerate(topology.node_ids, start=1):
        role, data = topology.role_of(name), folder / name / "data"
        data.mkdir(parents=True)
        node = Node(name, role.nodes.index(name) + 1, f"127.0.0.{octet}", topology.port_of(name), data)
        nodes.append(replace(node, role=role.name, serves_clients=role.serves_clients))
    return Nodes(nodes)
