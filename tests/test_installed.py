"""Installed by pip: the checker works with four libraries alone, and the whole beside folders of the user's that have our names."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from splitbrain.harness import bootstrap
from tests.support.source_tree import PACKAGES, ROOT, kept_files

NEEDED = ("msgspec", "networkx", "numba", "numpy")
"""What `checker/` imports of others."""
NOT_NEEDED = (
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
STALE = """
{"process": 0, "type": "invoke", "f": "write", "value": 1}
{"process": 0, "type": "ok", "f": "write", "value": 1}
{"process": 1, "type": "invoke", "f": "read", "value": null}
{"process": 1, "type": "ok", "f": "read", "value": 2}
"""


def run(*command: str | Path, cwd: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)


def pins() -> str:
    """The locked versions of what the checker needs, with their digests and what they need themselves."""
    lock = (ROOT / "requirements" / "run.lock").read_text(encoding="utf-8")
    blocks = re.split(r"\n(?=[A-Za-z0-9])", lock)
    return "\n".join(block for block in blocks if block.split("==")[0] in {*NEEDED, "llvmlite"}) + "\n"


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The Python of a clean environment that the project was installed into from a copy of its sources."""
    folder = tmp_path_factory.mktemp("installed")
    (folder / "needed.txt").write_text(pins())
    run("git", "clone", "-q", ROOT, folder / "sources", cwd=folder)
    assert run(sys.executable, "-m", "venv", "--without-pip", folder / "venv", cwd=folder).returncode == 0
    python = folder / "venv" / "bin" / "python"
    installer = next(iter(bootstrap.find_installers(ROOT)), None)
    if installer is None:
        pytest.skip("these tests were not started by ./splitbrain selftest: neither uv nor pip is there")
    into = ["--python", python] if installer.is_uv else ["--prefix", folder / "venv", "--ignore-installed"]
    for words in (["-r", folder / "needed.txt"], ["--no-deps", folder / "sources"]):
        done = installer.install(*map(str, [*into, *words]))
        if bootstrap.INDEX_UNREACHABLE_PATTERN.search(done.stdout):
            pytest.skip("no package index can be reached")
        assert done.returncode == 0, done.stdout
    return python


@pytest.mark.slow
def test_every_file_that_the_packages_need_is_installed(installed: Path) -> None:
    (package,) = installed.parents[1].glob("lib/python3*/site-packages/splitbrain")
    sources = installed.parents[2] / "sources"
    # clock.c only documents the machine code in faketime.py.
    needed = [name for name in kept_files() if name.split("/")[0] in PACKAGES and not name.endswith("/clock.c")]
    assert [name for name in needed if (sources / name).exists() and not (package / name).exists()] == []


def examples() -> list[str]:
    """Returns the blocks of Python on the page about models."""
    blocks = re.findall(r"(?s)```python\n(.*?)```", (ROOT / "docs" / "models.md").read_text(encoding="utf-8"))
    return [block for block in blocks if "from splitbrain.checker import" in block]


def test_the_page_on_the_checker_shows_a_model_of_at_most_fifteen_lines() -> None:
    """A model of one's own is short."""
    models = [model for block in examples() for model in re.findall(r"(?m)^class .*\(Model\):\n(?:(?: .*)?\n)+", block)]
    assert models
    assert all(len([line for line in model.splitlines() if line]) <= 15 for model in models)


@pytest.mark.slow
def test_the_example_of_the_page_works_where_only_the_checker_can(installed: Path, tmp_path: Path) -> None:
    """`pip install .` in a clean environment, then the examples of the page."""
    for block in examples():
        done = run(installed, "-W", "error", "-c", block, cwd=tmp_path)
        assert (done.returncode, done.stderr) == (0, ""), block


@pytest.mark.slow
def test_the_command_of_the_checker_works_where_it_is_alone(installed: Path, tmp_path: Path) -> None:
    (tmp_path / "stale.jsonl").write_text(STALE.strip() + "\n")
    done = run(installed, "-m", "splitbrain.checker", "stale.jsonl", "--model", "register", "--json", cwd=tmp_path)
    assert (done.returncode, json.loads(done.stdout)["verdict"]) == (1, "invalid"), done.stderr


def test_the_checker_imports_nothing_of_the_rest_and_nothing_heavy() -> None:
    """The rest of the product is not imported, nor is compiled code before a history needs it."""
    script = f"import sys; from splitbrain.checker import check; print([name for name in {NOT_NEEDED!r} if name in sys.modules])"
    done = run(sys.executable, "-c", script, cwd=ROOT)
    assert (done.returncode, done.stdout) == (0, "[]\n"), done.stderr


@pytest.fixture(scope="module")
def place(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with packages of the user's own, which must not be imported in the place of ours."""
    place = tmp_path_factory.mktemp("own")
    for name in (*PACKAGES, "tests"):
        (place / name).mkdir()
        (place / name / "__init__.py").write_text(f"raise SystemExit('the user's own {name} was imported')\n")
    return place


def with_libraries(installed: Path, place: Path, *words: str) -> subprocess.CompletedProcess[str]:
    """Runs what is installed on the libraries of the tests: to install them all again takes minutes."""
    (site,) = installed.parents[1].glob("lib/python3*/site-packages")
    command = [sys.executable, "-W", "error::ImportWarning", *words]
    return subprocess.run(
        command, cwd=place, env={**os.environ, "PYTHONPATH": str(site)}, capture_output=True, text=True, check=False
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    "cluster",
    ["sim", pytest.param("local", marks=pytest.mark.thorough)],
)
def test_runs_go_to_the_folder_where_the_user_is_and_use_nothing_that_lies_there(
    installed: Path, place: Path, cluster: str
) -> None:
    words = ("run", "--time", "10", "--nodes", "3", "--rate", "40", "--faults", "none", "--json")
    done = with_libraries(installed, place, "-m", "splitbrain", *words, "--cluster", cluster)
    record = json.loads(done.stdout or "{}")
    assert record.get("outcome") == "pass", done.stderr[-2000:]
    assert Path(record["run"]).resolve().is_relative_to(place / "results")
    assert record["command"].startswith("splitbrain run ")
    done = with_libraries(installed, place, "-m", "splitbrain", "report", "latest")
    assert done.returncode == 0, done.stderr[-2000:]


@pytest.mark.slow
def test_programs_that_were_written_for_earlier_names_find_the_same_classes(installed: Path, tmp_path: Path) -> None:
    script = """
import checker, raftnode.client, splitbrain.checker, splitbrain.raftnode.client
from checker.history import History
from checker.models.registers import Register
assert checker.check(History.from_events([]), Register()).verdict == "valid"
assert checker.models.registers.Register is Register
assert checker.History is History is splitbrain.checker.History
assert checker.check is splitbrain.checker.check
assert raftnode.client.Client is splitbrain.raftnode.client.Client
"""
    done = with_libraries(installed, tmp_path, "-c", script)
    assert (done.returncode, done.stderr) == (0, "")
    assert '"wire"' in with_libraries(installed, tmp_path, "-m", "raftnode", "--formats").stdout
    assert "--follow" in with_libraries(installed, tmp_path, "-m", "checker", "--help").stdout
