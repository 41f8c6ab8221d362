"""Lint of what a simulation runs: the same seed must go the same way, in any process and under any hash seed.

Wall clocks, the functions of `random`, `id` and unordered sets are banned where they matter. Each rule is shown to find a planted
violation, and to leave alone what is right.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.nondeterminism import declared_sets, leaks, planted, simulated
from tests.support.source_tree import ROOT

pytestmark = pytest.mark.xdist_group("source tree")  # as in test_architecture.py


def test_nothing_that_a_simulation_runs_depends_on_more_than_the_seed() -> None:
    found = simulated()
    declared = declared_sets(module.tree for module in found)
    wrong = [f"{module.place}:{leak.line} {leak.what}" for module in found for leak in leaks(module.tree, declared)]
    assert wrong == []


def test_the_node_the_workloads_and_the_simulator_are_among_what_a_simulation_runs() -> None:
    places = {module.place for module in simulated()}
    assert {f"raftnode/{name}.py" for name in ("core", "rules", "storage", "answers", "http_api")} <= places
    simulator = {path.relative_to(ROOT).as_posix() for path in (ROOT / "harness" / "sim").rglob("*.py")}
    assert simulator - {"harness/sim/setup.py"} <= places
    assert {path.relative_to(ROOT).as_posix() for path in (ROOT / "workloads").glob("*.py")} <= places


SHELLS = {"raftnode/files.py"}  # its interface is what the simulated disk has; what is behind it is the real one


def test_all_of_the_node_that_a_simulation_loads_is_looked_at() -> None:
    """A new room of the core is not forgotten in the list of pyproject.toml."""
    code = "import sys, splitbrain.harness.sim.run; print(*sorted(name for name in sys.modules if name.startswith('splitbrain.raftnode.')))"
    loaded = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=True).stdout
    places = {f"{name.removeprefix('splitbrain.').replace('.', '/')}.py" for name in loaded.split()}
    assert places - {module.place for module in simulated()} == SHELLS & places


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
    assert len(planted(text)) == 1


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
    assert len(planted(text)) == 1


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
        "class Loop:\n    def __init__(self):\n        self.cut = set()\n    def end(self):\n        for link in self.cut: ...",
        "class Loop:\n    def __init__(self):\n        self.cut: set[str] = start()\n    def end(self):\n        self.cut.pop()",
        "def members() -> set[str]: ...\nfor node in members(): ...",
        "def members() -> frozenset[str]: ...\nfound = [node for node in cluster.members()]",
        "if (cut := set(links)):\n    for link in cut: ...",
    ],
)
def test_the_order_of_a_set_that_comes_out_is_found(text: str) -> None:
    assert len([what for what in planted(text) if "comes out" in what]) >= 1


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
def test_what_does_not_depend_on_hashes_is_left_alone(text: str) -> None:
    assert planted(text) == []


# --- what ruff bans ----------------------------------------------------------------------------------------------------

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


def banned(place: str, text: str) -> list[str]:
    """What ruff would ban in a text that stands at a place in the tree."""
    beside = Path(sys.executable).parent / "ruff"
    ruff = str(beside) if beside.exists() else shutil.which("ruff")
    if ruff is None:
        pytest.skip("ruff is not installed; ./splitbrain selftest brings it")
    command = [ruff, "check", "--select", "TID251", "--output-format", "json", "--stdin-filename", place, "-"]
    done = subprocess.run(command, cwd=ROOT, input=text, capture_output=True, text=True, check=False)
    return [each["message"] for each in json.loads(done.stdout)]


@pytest.mark.parametrize("text", CLOCKS_AND_ENTROPY)
def test_clocks_threads_and_entropy_are_banned_in_what_a_simulation_runs(text: str) -> None:
    assert banned("raftnode/core.py", text)
    assert banned("raftnode/bugs.py", text)
    assert banned("raftnode/events.py", text)
    assert banned("workloads/new.py", text)
    assert banned("harness/sim/new.py", text)


def test_the_shells_keep_their_clocks() -> None:
    for place in ("raftnode/server.py", "harness/clusters/local_cluster.py", "tests/test_leaks.py"):
        assert banned(place, "\n".join(CLOCKS_AND_ENTROPY)) == []


def test_a_random_that_is_passed_is_not_banned() -> None:
    assert banned("raftnode/core.py", "from random import Random\n\n\ndef draw(source: Random): ...") == []
