"""Tests what Splitbrain does when it is started directly on macOS or Windows. Both systems are imitated."""

from __future__ import annotations

import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from splitbrain.harness.util.operating_system import CONTAINER_INSTRUCTIONS
from tests.support.fake_operating_system import environment_for
from tests.support.source_tree import ROOT

ENTRY_MODULE, ENTRY_FUNCTION = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["scripts"][
    "splitbrain"
].split(":")
# These are Python's arguments for each way to start Splitbrain. The last one is what pip's script does.
WAYS_TO_START = {
    "launcher": [str(ROOT / "splitbrain")],
    "module": ["-m", "splitbrain"],
    "installed": ["-c", f"from {ENTRY_MODULE} import {ENTRY_FUNCTION}; {ENTRY_FUNCTION}()"],
}
MACOS_MESSAGE = "clusters of processes and containers need Linux, and this is macOS"
WINDOWS_MESSAGE = "Splitbrain does not run directly on Windows."
ADAPTER_THAT_MUST_NOT_BE_LOADED = "raise SystemExit('the adapter was loaded')\n"
TESTS_OF_A_USER = """
def test_without_splitbrain():
    pass

def test_with_a_cluster(cluster):
    pass
"""


def run_python_on(system: str, folder: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    environment = environment_for(system, folder / "imitation")
    return subprocess.run(
        [sys.executable, *arguments], cwd=folder, env=environment, capture_output=True, text=True, check=False
    )


def run_pytest_on(system: str, folder: Path, tests: str) -> subprocess.CompletedProcess[str]:
    (folder / "test_store.py").write_text(tests)
    options = ["--disable-plugin-autoload", "-p", "splitbrain.pytest_plugin", f"--basetemp={folder / '.tmp'}"]
    return run_python_on(system, folder, "-m", "pytest", *options)


@pytest.mark.parametrize("way", WAYS_TO_START)
def test_run_on_windows_explains_the_container(way: str, tmp_path: Path) -> None:
    result = run_python_on("Windows", tmp_path, *WAYS_TO_START[way], "run")
    assert (result.returncode, result.stdout) == (4, "")
    assert result.stderr == f"splitbrain: {WINDOWS_MESSAGE}\n{CONTAINER_INSTRUCTIONS}\n"


@pytest.mark.thorough
@pytest.mark.parametrize(
    "way, command",
    [
        ("launcher", "run"),
        ("installed", "run --system my_store.py"),
        ("module", "run --system etcd --cluster docker"),
        ("module", "try my_store.py"),
    ],
)
def test_real_cluster_on_macos_explains_the_container(way: str, command: str, tmp_path: Path) -> None:
    (tmp_path / "my_store.py").write_text(ADAPTER_THAT_MUST_NOT_BE_LOADED)
    result = run_python_on("Darwin", tmp_path, *WAYS_TO_START[way], *command.split())
    assert (result.returncode, result.stdout) == (4, "")
    assert result.stderr.startswith(f"splitbrain: {MACOS_MESSAGE}")
    assert result.stderr.endswith(f"\n{CONTAINER_INSTRUCTIONS}\n")
    assert not (tmp_path / "results").exists()


@pytest.mark.thorough
@pytest.mark.slow
@pytest.mark.parametrize(
    "arguments, status, output",
    [
        (["check", str(ROOT / "results" / "sample")], 1, "a stale read"),
        (["run", "--cluster", "sim", "--seed", "1", "--nodes", "3", "--time", "10", "--rate", "40"], 0, "report.html"),
        (["new", "system", "my_store"], 0, "my_store.py"),
    ],
    ids=["check", "simulator", "new"],
)
def test_commands_without_a_real_cluster_work_on_macos(
    arguments: list[str], status: int, output: str, tmp_path: Path
) -> None:
    result = run_python_on("Darwin", tmp_path, *WAYS_TO_START["launcher"], *arguments)
    assert result.returncode == status, result.stderr
    assert output in " ".join(result.stdout.split())


@pytest.mark.thorough
@pytest.mark.parametrize("system, message", [("Darwin", MACOS_MESSAGE), ("Windows", WINDOWS_MESSAGE)])
def test_cluster_fixture_explains_the_container_and_other_tests_run(system: str, message: str, tmp_path: Path) -> None:
    output = run_pytest_on(system, tmp_path, TESTS_OF_A_USER).stdout
    assert "1 passed, 1 error" in output
    assert message in output
    assert CONTAINER_INSTRUCTIONS in output


def test_importing_the_test_helpers_on_windows_explains_the_container(tmp_path: Path) -> None:
    result = run_python_on("Windows", tmp_path, "-c", "import splitbrain.testing")
    assert result.stderr.endswith(f"ImportError: {WINDOWS_MESSAGE}\n{CONTAINER_INSTRUCTIONS}\n")


def test_adapters_and_clients_can_be_imported_on_windows(tmp_path: Path) -> None:
    result = run_python_on("Windows", tmp_path, "-c", "import splitbrain.systems, splitbrain.raftnode.client")
    assert result.returncode == 0, result.stderr


def test_failed_setup_on_macos_suggests_the_container(tmp_path: Path) -> None:
    clone = tmp_path / "clone"
    (clone / "harness").mkdir(parents=True)
    shutil.copy(ROOT / "splitbrain", clone)
    shutil.copy(ROOT / "harness" / "bootstrap.py", clone / "harness")
    (clone / ".venv.lock").mkdir()  # The setup fails because it cannot open this as a file.
    result = run_python_on("Darwin", tmp_path, str(clone / "splitbrain"), "run")
    assert result.returncode == 4
    assert result.stderr.startswith("splitbrain: cannot make")
    assert result.stderr.endswith(f"\n{CONTAINER_INSTRUCTIONS}\n")


def test_launcher_explains_a_clone_without_symbolic_links(tmp_path: Path) -> None:
    (tmp_path / "packaging" / "splitbrain").mkdir(parents=True)
    (tmp_path / "packaging" / "splitbrain" / "harness").write_text("../../harness")
    launcher = shutil.copy(ROOT / "splitbrain", tmp_path)
    result = subprocess.run([sys.executable, launcher, "run"], capture_output=True, text=True, check=False)
    assert result.returncode == 4
    assert result.stderr.startswith("splitbrain: this clone has text files instead of symbolic links")


def test_manual_has_the_commands_of_the_message() -> None:
    page = (ROOT / "docs" / "mac-and-windows.md").read_text()
    commands = [line.strip() for line in CONTAINER_INSTRUCTIONS.splitlines() if line.startswith(" ")]
    assert "\n".join(["", *commands, ""]) in page
