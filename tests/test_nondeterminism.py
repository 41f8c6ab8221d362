"""Checks that simulated code is deterministic: a seed must give the same run in any process and with any hash seed.

Each rule is also tested on examples that violate it, and on examples that do not.
"""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

from tests.support.nondeterminism import find_declared_sets, find_nondeterminism, messages_for_source, simulated_modules
from tests.support.source_tree import ROOT, find_tool_or_skip

pytestmark = pytest.mark.xdist_group("source tree")  # One worker parses the source once for all these tests.


def test_simulated_modules_depend_on_the_seed_alone() -> None:
    modules = simulated_modules()
    declared = find_declared_sets(module.tree for module in modules)
    problems = [
        f"{module.relative_path}:{finding.line} {finding.message}"
        for module in modules
        for finding in find_nondeterminism(module.tree, declared)
    ]
    assert problems == [], "\n".join(problems)


def test_simulated_modules_include_the_node_the_workloads_and_the_simulator() -> None:
    paths = {module.relative_path for module in simulated_modules()}
    assert {f"raftnode/{name}.py" for name in ("core", "safety_rules", "storage", "answers", "http_api")} <= paths
    simulator = {path.relative_to(ROOT).as_posix() for path in ROOT.glob("harness/sim*/**/*.py")}
    assert simulator - {"harness/sim/cluster_factory.py"} <= paths
    assert {path.relative_to(ROOT).as_posix() for path in (ROOT / "workloads").glob("*.py")} <= paths


# The simulator imports the interface that this module defines, but does not use its implementation with real files.
IMPORTED_IO_MODULES = {"raftnode/files.py"}


def test_every_node_module_that_the_simulator_imports_is_checked() -> None:
    """Fails if pyproject.toml allows I/O in a module of the node that the simulator imports."""
    code = (
        "import sys, splitbrain.harness.sim.run\n"
        "print(*sorted(name for name in sys.modules if name.startswith('splitbrain.raftnode.')))"
    )
    loaded = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=True).stdout
    paths = {f"{name.removeprefix('splitbrain.').replace('.', '/')}.py" for name in loaded.split()}
    assert paths - {module.relative_path for module in simulated_modules()} == IMPORTED_IO_MODULES & paths


@pytest.mark.parametrize(
    "text",
    [
        "import random",
        "from random import choice",
        "from random import Random, SystemRandom",
        "import random as dice",
        "from random import Random\ndraw = Random()",
    ],
)
def test_hidden_randomness_is_found(text: str) -> None:
    assert len(messages_for_source(text)) == 1


@pytest.mark.parametrize(
    "text",
    [
        "def order(nodes):\n    return sorted(nodes, key=id)",
        "class Node:\n    id: str\n    def key(self):\n        return id(self)",
        "seed = hash('n1')",
        "class Node:\n    def __del__(self): ...",
        "class Node:\n    def __hash__(self): ...",
    ],
)
def test_addresses_hashes_and_finalisers_are_found(text: str) -> None:
    assert len(messages_for_source(text)) == 1


@pytest.mark.parametrize(
    "text",
    [
        "for node in {'n1', 'n2'}: ...",
        "for node in set(nodes): ...",
        "for node in frozenset(nodes) - {leader}: ...",
        "for node in {node.id for node in nodes}: ...",
        "for node in old.keys() & new.keys(): ...",
        "for key, value in old.items() - new.items(): ...",
        "for node in set(old).union(new): ...",
        "for node in voters or set(): ...",
        "for node in (set(a) if a else b): ...",
        "found = [node for node in set(nodes)]",
        "found = {node: 1 for node in set(nodes)}",
        "found = [(one, other) for one in nodes for other in set(nodes)]",
        "send(message for node in set(nodes))",
        "first = list({'n1', 'n2'})",
        "first = tuple(set(nodes))",
        "first = next(iter(set(nodes)))",
        "first = set(nodes).pop()",
        "one, other = {'n1', 'n2'}",
        "text = ','.join(set(nodes))",
        "text = ','.join(name for name in set(nodes))",
        "order = dict.fromkeys(set(nodes))",
        "order = sorted(set(nodes), key=len)",
        "first = min({'n1', 'n2'}, key=len)",
        "order = [*set(nodes)]",
        "send(*set(nodes))",
        "for number, node in enumerate(set(nodes)): ...",
        "def walk():\n    yield from set(nodes)",
        "waiting = set(nodes)\nfor node in waiting: ...",
        "waiting: set[str] = start()\nfor node in waiting: ...",
        "def heal(links: frozenset[str]):\n    for link in links: ...",
        "def heal(links: set[str] | None):\n    for link in links or (): ...",
        "def heal():\n    cut = set(links)\n    def again():\n        for link in cut: ...",
        "class Loop:\n    healing: set[str]\ndef end(loop):\n    for fault in loop.healing: ...",
        "class A:\n    def __init__(self):\n        self.s = set()\n    def f(self):\n        for x in self.s: ...",
        "class A:\n    def __init__(self):\n        self.s: set[str] = g()\n    def f(self):\n        self.s.pop()",
        "def members() -> set[str]: ...\nfor node in members(): ...",
        "def members() -> frozenset[str]: ...\nfound = [node for node in cluster.members()]",
        "if (cut := set(links)):\n    for link in cut: ...",
    ],
)
def test_dependence_on_set_order_is_found(text: str) -> None:
    assert any("affects the result" in message for message in messages_for_source(text))


@pytest.mark.parametrize(
    "text",
    [
        "from random import Random\ndef draw(seed):\n    return Random(f'{seed}/n1').random()",
        "def find(id):\n    return names[id]",
        "class Node:\n    def __init__(self, id):\n        self.id = id",
        "node.id, node.hash",
        "for node in {'n1': 1, 'n2': 2}: ...",
        "for key in old.keys(): ...",
        "for node in sorted(set(nodes)): ...",
        "if leader in {'n1', 'n2'}: ...",
        "quorum = len({node.id for node in nodes}) > 1",
        "healthy = all(up[node] for node in set(nodes))",
        "most = max(set(terms)) + sum(terms for terms in set(terms))",
        "found = {node for node in set(nodes) if up[node]}",
        "found = sorted(name for name in set(names))",
        "waiting = set(nodes)\nwaiting = sorted(waiting)\nfor node in waiting: ...",
        "def one():\n    names = set(a)\n    return len(names)\ndef other(names):\n    for name in names: ...",
        "queue.pop()",
        "parts = a | b\nfor part in parts: ...",
    ],
)
def test_deterministic_code_is_not_reported(text: str) -> None:
    assert messages_for_source(text) == []


CLOCKS_AND_ENTROPY = [
    "import time\ntime.time()",
    "from time import monotonic_ns\nmonotonic_ns()",
    "from datetime import UTC, datetime\ndatetime.now(UTC)",
    "from datetime import date\ndate.today()",
    "import os\nos.urandom(8)",
    "from os import listdir\nlistdir('.')",
    "import secrets",
    "import uuid\nuuid.uuid4()",
    "import random\nrandom.random()",
    "from random import SystemRandom",
    "import asyncio",
    "import threading",
    "import tempfile",
    "import weakref",
    "from numpy.random import default_rng",
]


def find_banned_imports(path: str, text: str) -> list[str]:
    """Returns ruff's messages about banned imports, as if the text were the content of the file at `path`."""
    ruff = find_tool_or_skip("ruff")
    command = [ruff, "check", "--select", "TID251", "--output-format", "json", "--stdin-filename", path, "-"]
    process = subprocess.run(command, cwd=ROOT, input=text, capture_output=True, text=True, check=False)
    return [error["message"] for error in json.loads(process.stdout)]


@pytest.mark.sampled(every=4)
@pytest.mark.parametrize("text", CLOCKS_AND_ENTROPY)
def test_clocks_threads_and_entropy_are_banned_in_simulated_modules(text: str) -> None:
    assert find_banned_imports("raftnode/core.py", text)
    assert find_banned_imports("raftnode/bugs.py", text)
    assert find_banned_imports("raftnode/events.py", text)
    assert find_banned_imports("workloads/new.py", text)
    assert find_banned_imports("harness/sim/new.py", text)


def test_io_modules_may_use_clocks_threads_and_entropy() -> None:
    for path in ("raftnode/server.py", "harness/clusters/local_cluster.py", "tests/test_nondeterminism.py"):
        assert find_banned_imports(path, "\n".join(CLOCKS_AND_ENTROPY)) == []


def test_random_generator_passed_as_an_argument_is_allowed() -> None:
    assert find_banned_imports("raftnode/core.py", "from random import Random\n\n\ndef draw(source: Random): ...") == []
