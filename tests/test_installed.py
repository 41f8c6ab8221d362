"""Tests Splitbrain after `pip install .`.

The checker must work with only four libraries. The whole product must work in a folder that has the user's own packages
named `checker`, `harness` and so on.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from splitbrain.harness import bootstrap
from tests.support.source_tree import PACKAGES, ROOT, repository_files

CHECKER_LIBRARIES = ("msgspec", "networkx", "numba", "numpy", "psutil")
MODULES_NOT_IMPORTED_BY_CHECKER = (
    *PACKAGES[:1],
    *PACKAGES[2:],
    "numba",
    "networkx",
    "pandas",
    "pyarrow",
    "httpx",
    "docker",
    "rich",
    "jinja2",
)


def run_command(*command: str | Path, cwd: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)


def locked_checker_requirements() -> str:
    """Returns the lock file's entries for the checker's libraries, and for llvmlite, which numba needs."""
    lock = (ROOT / "requirements" / "run.lock").read_text(encoding="utf-8")
    blocks = re.split(r"\n(?=[A-Za-z0-9])", lock)
    return "\n".join(block for block in blocks if block.split("==")[0] in {*CHECKER_LIBRARIES, "llvmlite"}) + "\n"


@pytest.fixture(scope="module")
def installed_python(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Installs a clone of the project into a new virtual environment, and returns that environment's Python."""
    folder = tmp_path_factory.mktemp("installed")
    (folder / "needed.txt").write_text(locked_checker_requirements())
    run_command("git", "clone", "-q", ROOT, folder / "sources", cwd=folder)
    assert run_command(sys.executable, "-m", "venv", "--without-pip", folder / "venv", cwd=folder).returncode == 0
    python = folder / "venv" / "bin" / "python"
    installer = next(iter(bootstrap.find_package_installers(ROOT)), None)
    if installer is None:
        pytest.skip("these tests were not started by ./splitbrain selftest: neither uv nor pip is there")
    target_options = ["--python", python] if installer.is_uv else ["--prefix", folder / "venv", "--ignore-installed"]
    for arguments in (["-r", folder / "needed.txt"], ["--no-deps", folder / "sources"]):
        process = installer.install(*map(str, [*target_options, *arguments]))
        if bootstrap.INDEX_UNREACHABLE_PATTERN.search(process.stdout):
            pytest.skip("no package index can be reached")
        assert process.returncode == 0, process.stdout
    return python


@pytest.mark.thorough
@pytest.mark.slow
def test_every_file_of_the_packages_is_installed(installed_python: Path) -> None:
    (package,) = installed_python.parents[1].glob("lib/python3*/site-packages/splitbrain")
    sources = installed_python.parents[2] / "sources"
    # clock.c only documents the machine code in faketime.py.
    needed = [name for name in repository_files() if name.split("/")[0] in PACKAGES and not name.endswith("/clock.c")]
    assert [name for name in needed if (sources / name).exists() and not (package / name).exists()] == []


def documented_model_examples() -> list[str]:
    """Returns the Python examples in docs/models.md."""
    blocks = re.findall(r"(?s)```python\n(.*?)```", (ROOT / "docs" / "models.md").read_text(encoding="utf-8"))
    return [block for block in blocks if "from splitbrain.checker import" in block]


def test_documented_model_has_at_most_fifteen_lines() -> None:
    models = [
        model
        for block in documented_model_examples()
        for model in re.findall(r"(?m)^class .*\(Model\):\n(?:(?: .*)?\n)+", block)
    ]
    assert models
    assert all(len([line for line in model.splitlines() if line]) <= 15 for model in models)


@pytest.mark.thorough
@pytest.mark.slow
def test_documented_model_runs_with_only_the_checker_libraries(installed_python: Path, tmp_path: Path) -> None:
    for block in documented_model_examples():
        process = run_command(installed_python, "-W", "error", "-c", block, cwd=tmp_path)
        assert (process.returncode, process.stderr) == (0, ""), block


def test_importing_the_checker_loads_no_other_package_and_no_heavy_library() -> None:
    script = (
        "import sys; from splitbrain.checker import check\n"
        f"print([name for name in {MODULES_NOT_IMPORTED_BY_CHECKER!r} if name in sys.modules])"
    )
    process = run_command(sys.executable, "-c", script, cwd=ROOT)
    assert (process.returncode, process.stdout) == (0, "[]\n"), process.stderr


@pytest.fixture(scope="module")
def user_folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Returns a folder with a user's packages that have the same names as ours. Importing one of them fails."""
    user_folder = tmp_path_factory.mktemp("own")
    for name in (*PACKAGES, "tests"):
        (user_folder / name).mkdir()
        (user_folder / name / "__init__.py").write_text(f"raise SystemExit('the user's own {name} was imported')\n")
    return user_folder


def run_installed_package(
    installed_python: Path, user_folder: Path, *arguments: str
) -> subprocess.CompletedProcess[str]:
    """Runs the installed package with the libraries of the test environment, which saves installing them again."""
    (site,) = installed_python.parents[1].glob("lib/python3*/site-packages")
    command = [sys.executable, "-W", "error::ImportWarning", *arguments]
    return subprocess.run(
        command,
        cwd=user_folder,
        env={**os.environ, "PYTHONPATH": str(site)},
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.mark.thorough
@pytest.mark.slow
@pytest.mark.parametrize(
    "cluster",
    ["sim", "local"],
)
def test_run_writes_to_the_working_directory_and_imports_nothing_from_it(
    installed_python: Path, user_folder: Path, cluster: str
) -> None:
    arguments = ("run", "--time", "10", "--nodes", "3", "--rate", "40", "--faults", "none", "--json")
    process = run_installed_package(installed_python, user_folder, "-m", "splitbrain", *arguments, "--cluster", cluster)
    record = json.loads(process.stdout or "{}")
    assert record.get("outcome") == "pass", process.stderr[-2000:]
    assert Path(record["run"]).resolve().is_relative_to(user_folder / "results")
    assert record["command"].startswith("splitbrain run ")
    process = run_installed_package(installed_python, user_folder, "-m", "splitbrain", "report", "latest")
    assert process.returncode == 0, process.stderr[-2000:]


@pytest.mark.thorough
@pytest.mark.slow
def test_node_starts_under_its_own_name(installed_python: Path, tmp_path: Path) -> None:
    assert '"wire"' in run_installed_package(installed_python, tmp_path, "-m", "raftnode", "--formats").stdout


@pytest.mark.thorough
@pytest.mark.slow
def test_source_for_workers_is_a_whole_package(installed_python: Path, tmp_path: Path) -> None:
    """Without its top-level modules, a worker would ignore it, and run its own release."""
    script = """
import io, zipfile
from splitbrain.harness.campaigns.executors.dask import zip_source_tree
print(*zipfile.ZipFile(io.BytesIO(zip_source_tree())).namelist())
"""
    names = run_installed_package(installed_python, tmp_path, "-c", script).stdout.split()
    assert {"splitbrain/__init__.py", "splitbrain/systems.py", "splitbrain/harness/cluster.py"} <= set(names)


TYPED_ADAPTERS = """
from collections.abc import AsyncIterator, Sequence
from typing import Any
from splitbrain.stores import Etcd
from splitbrain.stores import Etdc  # rejected
from splitbrain.systems import Change, Node, Nodes, SupportsCas, SupportsKill, SupportsQueue, SupportsWatch, System

class Asynchronous(SupportsCas, System, SupportsWatch):
    async def begin(self, nodes: Sequence[Node]) -> None: ...
    async def cas(self, db: dict[str, str], k: str, old: str, new: str) -> bool: return True
    async def transact(self, db: Any, steps: list[Any], lists: bool) -> list[Any]: return steps
    async def watch_changes(self, db: Any, prefix: str, start: int) -> AsyncIterator[Change]: yield Change(1, "k", "v")

class WithRolesAndOwnOperations(System):
    def command(self, node: Node, nodes: Nodes) -> list[str]: return [nodes["db"][0].host]
    def environment(self, node: Node) -> dict[str, str]: return {}
    def transact(self, node: Node, steps: Sequence[Any]) -> Sequence[Any]: return steps
    def transfer(self, node: Node, key: str, cents: int) -> None: ...

class MissingArgument(System):
    def cas(self, node: Node, key: str, value: str) -> bool: return True  # rejected

class WrongArgument(System):
    def cas(self, node: Node, key: str, expected: int, value: str) -> bool: return True  # rejected

class WrongResult(System):
    def cas(self, node: Node, key: str, expected: str, value: str) -> None: ...  # rejected
    def is_leader(self, node: Node) -> str: return "n1"  # rejected

class WrongAsynchronousResult(System, SupportsCas):
    async def cas(self, node: Node, key: str, expected: str, value: str) -> str: return value  # rejected

class WrongSubclass(Etcd, SupportsQueue, SupportsKill):
    def enqueue(self, node: Node, element: str) -> None: ...  # rejected
    def kill(self, node: str) -> None: ...  # rejected

Asynchronous()
WithRolesAndOwnOperations()
"""
UNTYPED_WRONG_CAS = "\n    def cas(self, node, key, value):  # rejected\n        return True\n"


@pytest.mark.thorough
@pytest.mark.slow
def test_mypy_accepts_the_starter_adapter_and_rejects_wrong_signatures(installed_python: Path, tmp_path: Path) -> None:
    pytest.importorskip("mypy")
    process = run_installed_package(installed_python, tmp_path, "-m", "splitbrain", "new", "system", "my_store")
    assert process.returncode == 0, process.stderr
    sources = {"typed.py": TYPED_ADAPTERS, "untyped.py": (tmp_path / "my_store.py").read_text() + UNTYPED_WRONG_CAS}
    expected = set()
    for name, source in sources.items():
        (tmp_path / name).write_text(source)
        expected |= {f"{name}:{number}" for number, line in enumerate(source.splitlines(), 1) if "# rejected" in line}
    mypy = (sys.executable, "-m", "mypy", "--python-executable", installed_python)
    process = run_command("env", "-u", "PYTHONPATH", *mypy, "--strict", ".", cwd=tmp_path)
    assert set(re.findall(r"(?m)^(\S+): error:", process.stdout)) == expected, process.stdout + process.stderr
