"""Tests `./splitbrain` in a fresh clone: it creates `.venv` from the locked requirements, and then runs the command.

The clones in these tests have only a few requirements and a three-line main module, so that a setup takes seconds.
Tests that create an environment are thorough tests. The gate covers the normal setup, because it runs in its result.
"""

from __future__ import annotations

import ast
import os
import re
import runpy
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from splitbrain.harness import bootstrap
from tests.support.source_tree import ROOT

FAKE_MAIN_MODULE = """import json, sys, idna
print(json.dumps({"arguments": sys.argv[1:], "prefix": sys.prefix, "path": sys.path}))
sys.exit(len(sys.argv) - 1)
"""
LAUNCHER = runpy.run_path(str(ROOT / "splitbrain"))
TOO_OLD_MESSAGE = "splitbrain: Python 3.11 or newer is needed"
UNREACHABLE_MESSAGE = "cannot be reached"


def make_small_clone(folder: Path) -> Path:
    """Creates a clone with the real launcher and bootstrap module, and with excerpts of the real lock files."""
    (folder / "harness").mkdir(parents=True)
    (folder / "requirements").mkdir()
    shutil.copy(ROOT / "splitbrain", folder)
    for name in ("__init__", "bootstrap"):
        shutil.copy(ROOT / "harness" / f"{name}.py", folder / "harness")
    (folder / "packaging" / "splitbrain").mkdir(parents=True)
    (folder / "packaging" / "splitbrain" / "__main__.py").write_text(FAKE_MAIN_MODULE)
    shutil.copy(ROOT / "requirements" / "installer.lock", folder / "requirements")
    (folder / "requirements" / "run.lock").write_text(extract_lock_entries("idna"))
    (folder / "requirements" / "test.lock").write_text(
        extract_lock_entries("idna", "pytest", "iniconfig", "packaging", "pluggy", "pygments")
    )
    return folder


def extract_lock_entries(*names: str) -> str:
    lock = (ROOT / "requirements" / "test.lock").read_text(encoding="utf-8")
    blocks = re.split(r"\n(?=[A-Za-z0-9])", lock)
    return "\n".join(block for block in blocks if block.split("==")[0] in names) + "\n"


def run_launcher(
    folder: Path, *arguments: str, environment: dict[str, str] | None = None, cwd: Path | None = None
) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, str(folder / "splitbrain"), *arguments]
    result = subprocess.run(
        command, cwd=cwd, env={**os.environ, **(environment or {})}, capture_output=True, text=True, check=False
    )
    if not environment and UNREACHABLE_MESSAGE in result.stderr:
        pytest.skip("no package index can be reached from here")
    return result


def run_launcher_after(
    code: str, folder: Path, *arguments: str, path: str = os.defpath
) -> subprocess.CompletedProcess[str]:
    """Runs `code`, which patches the interpreter, and then the launcher in the same Python process."""
    script = str(folder / "splitbrain")
    script_text = (
        f"import sys, runpy; {code}; sys.argv = {[script, *arguments]!r};"
        f" runpy.run_path({script!r}, run_name='__main__')"
    )
    environment = {**os.environ, "PATH": path, "PYTHONPATH": str(folder)}
    return subprocess.run(
        [sys.executable, "-c", script_text], env=environment, capture_output=True, text=True, check=False
    )


@pytest.fixture(scope="module")
def ready_clone(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Returns a clone that has been set up. Its folder's name contains a space."""
    folder = make_small_clone(tmp_path_factory.mktemp("set-up") / "a clone")
    result = run_launcher(folder)
    assert result.returncode == 0, result.stderr
    return folder


def find_last_error_message(stderr: str) -> str:
    """Returns the launcher's last message, and asserts that there is no traceback."""
    assert "Traceback" not in stderr
    lines = [line for line in stderr.splitlines() if line.startswith("splitbrain: ")]
    return lines[-1]


class TestUnsuitablePython:
    def test_launcher_uses_only_syntax_that_python_2_7_can_parse(self) -> None:
        text = (ROOT / "splitbrain").read_text(encoding="ascii")
        tree = ast.parse(text, feature_version=(3, 4))
        newer_syntax = (ast.JoinedStr, ast.AnnAssign, ast.NamedExpr, ast.AsyncFunctionDef, ast.Starred, ast.Match)
        assert [node.lineno for node in ast.walk(tree) if isinstance(node, newer_syntax)] == []
        functions = [node for node in ast.walk(tree) if isinstance(node, ast.FunctionDef)]
        assert [function.name for function in functions if function.returns or function.args.kwonlyargs] == []

    @pytest.mark.thorough
    def test_old_python_prints_a_one_line_error(self, tmp_path: Path) -> None:
        old = [*Path.home().glob(".pyenv/versions/*/bin/python"), Path("/usr/bin/python2"), Path("/usr/bin/python3.9")]
        old = [python for python in old if python.exists() and query_python_version(python) < (3, 11)]
        if not old:
            pytest.skip("no Python older than 3.11 is installed here")
        for python in old:
            result = subprocess.run(
                [python, ROOT / "splitbrain", "run"],
                env={"PATH": str(tmp_path)},
                capture_output=True,
                text=True,
                check=False,
            )
            assert result.returncode == 4
            assert result.stderr.startswith(TOO_OLD_MESSAGE)
            assert result.stderr.count("\n") == 1

    def test_error_for_an_old_python_names_its_version_and_the_package_to_install(self, tmp_path: Path) -> None:
        result = run_launcher_after("sys.version_info = (3, 8, 2)", ROOT, "run", path=str(tmp_path))
        assert result.returncode == 4
        assert "this is 3.8.2" in result.stderr
        assert "apt install python3.11" in result.stderr
        assert result.stdout == ""

    @pytest.mark.thorough
    def test_old_python_restarts_with_a_newer_one_from_path(self, ready_clone: Path, tmp_path: Path) -> None:
        (tmp_path / f"python3.{sys.version_info.minor}").symlink_to(sys.executable)
        result = run_launcher_after("sys.version_info = (3, 8, 2)", ready_clone, "kv", "get", path=str(tmp_path))
        assert result.returncode == 2, result.stderr
        assert '"arguments": ["kv", "get"]' in result.stdout

    @pytest.mark.parametrize("module", ["venv", "ensurepip"])
    def test_missing_venv_module_prints_the_package_to_install(self, tmp_path: Path, module: str) -> None:
        folder = make_small_clone(tmp_path / "clone")
        result = run_launcher_after(f"sys.modules[{module!r}] = None", folder, "run")
        assert result.returncode == 4
        assert f"lacks the module {module}" in find_last_error_message(result.stderr)
        assert f"apt install python{sys.version_info.major}.{sys.version_info.minor}-venv" in result.stderr
        assert not (folder / ".venv").exists()

    def test_unwritable_clone_exits_4_with_a_message(self, tmp_path: Path) -> None:
        folder = make_small_clone(tmp_path / "clone")
        # File permissions do not stop root, but even root cannot open a folder as a file.
        (folder / ".venv.lock").mkdir()
        result = run_launcher(folder)
        assert result.returncode == 4
        assert "cannot make" in find_last_error_message(result.stderr)


def write_fake_python(folder: Path, minor: int, *, works: bool = True) -> Path:
    """Writes a python3.N that passes the launcher's version test if it `works`, and otherwise prints its name."""
    python = folder / f"python3.{minor}"
    python.write_text(f'#!/bin/sh\n[ "$1" = -c ] && exit {int(not works)}\necho {python.name}\n')
    python.chmod(0o755)
    return python


class TestChoiceOfPython:
    @pytest.mark.parametrize("running", [(3, 8, 2), (3, 29, 0)], ids=["too old", "too new"])
    def test_newest_working_supported_python_is_preferred(self, running: tuple[int, ...], tmp_path: Path) -> None:
        for minor in (11, 12, 28):
            write_fake_python(tmp_path, minor)
        write_fake_python(tmp_path, 13, works=False)
        result = run_launcher_after(
            f"sys.version_info = {running}", make_small_clone(tmp_path / "clone"), "run", path=str(tmp_path)
        )
        assert result.stdout == "python3.12\n"

    def test_too_new_python_is_preferred_to_a_too_old_one(self, tmp_path: Path) -> None:
        write_fake_python(tmp_path, 28)
        result = run_launcher_after(
            "sys.version_info = (3, 8, 2)", make_small_clone(tmp_path / "clone"), "run", path=str(tmp_path)
        )
        assert result.stdout == "python3.28\n"

    def test_too_new_python_warns_and_tries_the_setup(self, tmp_path: Path) -> None:
        code = (
            "from harness import bootstrap as setup; setup.prepare_virtualenv = lambda *_: 77;"
            " sys.version_info = (3, 29, 0)"
        )
        result = run_launcher_after(code, make_small_clone(tmp_path / "clone"), "run", path=str(tmp_path))
        assert result.returncode == 77
        assert "Python 3.29 is newer than the newest supported version" in result.stderr


@pytest.mark.thorough
@pytest.mark.parametrize("minor", range(LAUNCHER["OLDEST_SUPPORTED"][1], LAUNCHER["NEWEST_SUPPORTED"][1] + 1))
@pytest.mark.parametrize("lock", ["test", "protocols/etcd", "protocols/postgres", "protocols/redis", "protocols/s3"])
def test_every_locked_package_has_a_wheel_for_every_supported_python(minor: int, lock: str) -> None:
    installer = next((tool for tool in bootstrap.find_package_installers(ROOT) if tool.is_uv), None)
    if installer is None:
        pytest.skip("uv is not installed")
    target = ["--python-version", f"3.{minor}", "--python-platform", "x86_64-manylinux_2_28", "--only-binary", ":all:"]
    options = ["--no-deps", "--no-python-downloads", "--python", sys.executable]
    command = [*installer.command, "compile", *options, *target, str(ROOT / "requirements" / f"{lock}.lock")]
    result = subprocess.run(command, env=installer.environment, capture_output=True, text=True, check=False)
    if result.returncode != 0 and bootstrap.INDEX_UNREACHABLE_PATTERN.search(result.stderr):
        pytest.skip("no package index can be reached from here")
    assert result.returncode == 0, result.stderr


def query_python_version(python: Path) -> tuple[int, ...]:
    script = "import sys; print('%d %d' % sys.version_info[:2])"
    result = subprocess.run([python, "-c", script], capture_output=True, text=True, check=False)
    return tuple(int(part) for part in result.stdout.split()) or (99,)


@pytest.mark.thorough
class TestUnreachableIndex:
    def test_unreachable_index_prints_a_message_and_the_next_start_succeeds(self, tmp_path: Path) -> None:
        folder = make_small_clone(tmp_path / "clone")
        unreachable_index = {"PIP_INDEX_URL": "http://127.0.0.1:9/simple", "PIP_NO_CACHE_DIR": "1"}
        result = run_launcher(folder, "run", environment=unreachable_index)
        assert result.returncode == 4
        assert "the package index at 127.0.0.1:9 cannot be reached" in find_last_error_message(result.stderr)
        assert result.stdout == ""
        second_result = run_launcher(folder)
        assert second_result.returncode == 0, second_result.stderr

    def test_uv_uses_the_index_that_pip_is_configured_with(self, ready_clone: Path, tmp_path: Path) -> None:
        """After a lock file has changed, uv must use the index that is configured only for pip, and no other."""
        folder = tmp_path / "clone"
        shutil.copytree(ready_clone, folder, symlinks=True)
        assert run_launcher(folder).returncode == 0
        (folder / "requirements" / "run.lock").write_text(extract_lock_entries("idna", "iniconfig"))
        unreachable_index = {"PIP_INDEX_URL": "http://127.0.0.1:9/simple", "UV_NO_CACHE": "1", "PIP_NO_CACHE_DIR": "1"}
        result = run_launcher(folder, environment={**unreachable_index, "UV_HTTP_RETRIES": "0"})
        assert result.returncode == 4
        assert UNREACHABLE_MESSAGE in find_last_error_message(result.stderr)


@pytest.mark.thorough
class TestEnvironmentSetup:
    def test_setup_prints_its_steps_only_to_standard_error(self, tmp_path: Path) -> None:
        result = run_launcher(make_small_clone(tmp_path / "clone"))
        assert result.returncode == 0, result.stderr
        for step in (
            "setting up",
            "making a virtual environment",
            "installing uv",
            "installing 1 locked",
            "is ready after",
        ):
            assert step in result.stderr
        assert result.stdout.startswith('{"arguments"')
        assert result.stdout.count("\n") == 1

    @pytest.mark.usefixtures("ready_clone")  # The fixture skips the test if there is no package index.
    def test_imports_of_a_run_are_compiled_even_with_pythondontwritebytecode(self, tmp_path: Path) -> None:
        folder = make_small_clone(tmp_path / "clone")
        result = run_launcher(folder, environment={"PYTHONDONTWRITEBYTECODE": "1"})
        assert result.returncode == 0, result.stderr
        compiled = {path.name.partition(".")[0] for path in folder.glob(".venv/lib/*/*/idna/__pycache__/*")}
        assert ("core" in compiled, "codec" in compiled) == (True, False)
        assert list(folder.glob("packaging/splitbrain/__pycache__/__main__.*.pyc"))

    def test_environment_has_its_own_pip(self, ready_clone: Path, tmp_path: Path) -> None:
        (tmp_path / "pip").symlink_to(ready_clone / ".venv" / "bin" / "pip")
        result = subprocess.run([tmp_path / "pip", "--version"], capture_output=True, text=True, check=True)
        assert str(ready_clone / ".venv") in result.stdout

    @pytest.mark.usefixtures("ready_clone")
    def test_venv_installs_pip_if_no_bundled_wheel_is_found(self, tmp_path: Path) -> None:
        folder = make_small_clone(tmp_path / "clone")
        result = run_launcher_after(
            "from harness import bootstrap as setup; setup._find_bundled_pip_wheel = lambda: None", folder
        )
        assert result.returncode == 0, result.stderr
        assert (folder / ".venv" / "bin" / "pip").read_text() != bootstrap.PIP_WRAPPER_SCRIPT

    def test_setup_for_a_run_does_not_compile_the_checker_search(self, tmp_path: Path) -> None:
        result = run_launcher(make_small_clone(tmp_path / "clone"))
        assert (result.returncode, "search" in result.stderr) == (0, False)

    def test_later_starts_are_silent_and_pass_on_arguments_and_exit_status(self, ready_clone: Path) -> None:
        result = run_launcher(ready_clone, "run", "--time", "30")
        assert (result.returncode, result.stderr) == (3, "")
        assert '"arguments": ["run", "--time", "30"]' in result.stdout
        assert f'"prefix": "{ready_clone / ".venv"}"' in result.stdout

    def test_launcher_works_through_a_symlink_and_ignores_modules_in_the_working_directory(
        self, ready_clone: Path, tmp_path: Path
    ) -> None:
        (tmp_path / "idna.py").write_text("raise SystemExit('the working directory was imported from')")
        (tmp_path / "splitbrain").symlink_to(ready_clone / "splitbrain")
        result = run_launcher(tmp_path, cwd=tmp_path)
        assert (result.returncode, result.stderr) == (0, "")
        assert str(ready_clone) in result.stdout

    def test_changed_lock_file_updates_the_environment(self, ready_clone: Path) -> None:
        lock = ready_clone / "requirements" / "run.lock"
        before = lock.read_text()
        try:
            lock.write_text(extract_lock_entries("idna", "iniconfig"))
            result = run_launcher(ready_clone)
            assert result.returncode == 0, result.stderr
            assert "run.lock has changed" in result.stderr
            assert list((ready_clone / ".venv").glob("lib/python3*/site-packages/iniconfig"))
        finally:
            lock.write_text(before)
        assert run_launcher(ready_clone).returncode == 0
        assert not list((ready_clone / ".venv").glob("lib/python3*/site-packages/iniconfig")), (
            "packages that are no longer locked are removed"
        )

    def test_moved_clone_is_set_up_again(self, ready_clone: Path, tmp_path: Path) -> None:
        moved = tmp_path / "moved"
        shutil.copytree(ready_clone, moved, symlinks=True)
        result = run_launcher(moved)
        assert result.returncode == 0, result.stderr
        assert "setting up" in result.stderr
        assert f'"prefix": "{moved / ".venv"}"' in result.stdout

    def test_environment_without_its_python_is_created_again(self, tmp_path: Path) -> None:
        folder = make_small_clone(tmp_path / "clone")
        assert run_launcher(folder).returncode == 0
        (folder / ".venv" / "bin" / "python").unlink()
        result = run_launcher(folder)
        assert result.returncode == 0, result.stderr

    def test_incomplete_environment_of_a_killed_setup_is_repaired(self, tmp_path: Path) -> None:
        folder = make_small_clone(tmp_path / "clone")
        command = [sys.executable, str(folder / "splitbrain")]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, start_new_session=True) as process:
            assert process.stderr is not None
            assert "setting up" in process.stderr.readline()
            # At this point the environment's folder exists, but is still empty.
            process.stderr.read(len("  making"))
            os.killpg(process.pid, signal.SIGKILL)
        assert (folder / ".venv").is_dir()
        result = run_launcher(folder)
        assert result.returncode == 0, result.stderr

    def test_foreign_venv_folder_is_renamed_and_not_deleted(self, tmp_path: Path) -> None:
        folder = make_small_clone(tmp_path / "clone")
        (folder / ".venv" / "bin").mkdir(parents=True)
        (folder / ".venv" / "bin" / "mine").write_text("keep me")
        result = run_launcher(folder)
        assert result.returncode == 0, result.stderr
        assert [path.read_text() for path in folder.glob(".venv.replaced-*/bin/mine")] == ["keep me"]

    def test_two_simultaneous_first_starts_set_up_only_once(self, tmp_path: Path) -> None:
        folder = make_small_clone(tmp_path / "clone")
        command = [sys.executable, str(folder / "splitbrain")]
        processes = [subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) for _ in "ab"]
        outputs = [process.communicate() for process in processes]
        assert [process.returncode for process in processes] == [0, 0], outputs
        assert sum("first use" in stderr for _, stderr in outputs) == 1
        assert all(stdout.startswith('{"arguments"') for stdout, _ in outputs)

    def test_start_after_a_killed_setup_waits_for_the_orphaned_installer(self, tmp_path: Path) -> None:
        """A killed setup leaves an installer that keeps writing, and the next setup must not run at the same time."""
        folder = make_small_clone(tmp_path / "clone")
        command = [sys.executable, str(folder / "splitbrain")]
        with subprocess.Popen(command, stderr=subprocess.PIPE, start_new_session=True) as first:
            # This folder appears once pip is running.
            while not list(folder.glob(".venv/lib/*/site-packages/pip/__pycache__")):
                assert first.poll() is None
            os.killpg(first.pid, signal.SIGSTOP)
            first.kill()
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as second:
            stderr = second.stderr.readline()
            os.killpg(first.pid, signal.SIGCONT)
            stderr += second.stderr.read()
        assert second.returncode == 0, stderr
        assert "waiting for it" in stderr

    def test_pip_installs_the_packages_if_uv_is_unavailable(self, tmp_path: Path) -> None:
        folder = make_small_clone(tmp_path / "clone")
        (folder / "requirements" / "installer.lock").write_text(f"uv==0.0.0 --hash=sha256:{64 * '0'}\n")
        result = run_launcher(folder)
        assert result.returncode == 0, result.stderr
        assert "no uv for this machine" in result.stderr
        assert "locked packages with pip" in result.stderr

    def test_package_with_a_wrong_hash_is_rejected(self, tmp_path: Path) -> None:
        folder = make_small_clone(tmp_path / "clone")
        lock = folder / "requirements" / "run.lock"
        lock.write_text(re.sub(r"sha256:[0-9a-f]{64}", "sha256:" + 64 * "0", lock.read_text()))
        result = run_launcher(folder)
        assert result.returncode == 4
        assert "requirements/run.lock could not be installed" in find_last_error_message(result.stderr)


@pytest.mark.thorough
class TestSelftest:
    def test_selftest_passes_its_arguments_to_pytest_and_returns_its_exit_status(self, ready_clone: Path) -> None:
        (ready_clone / "tests").mkdir(exist_ok=True)
        (ready_clone / "tests" / "pytest.toml").write_text("[pytest]\n")
        (ready_clone / "tests" / "test_two.py").write_text("def test_right(): pass\ndef test_wrong(): assert False\n")
        chosen = run_launcher(ready_clone, "selftest", "-q", "-k", "right", "tests")
        assert chosen.returncode == 0, chosen.stderr + chosen.stdout
        assert "1 passed, 1 deselected" in chosen.stdout
        assert run_launcher(ready_clone, "selftest", "-q", "tests").returncode == 1
        assert run_launcher(ready_clone, "selftest", "-q", "-k", "neither", "tests").returncode == 5

    def test_each_package_is_installed_in_only_one_of_the_two_environments(self, ready_clone: Path) -> None:
        assert run_launcher(ready_clone, "selftest", "--version").returncode == 0
        assert list((ready_clone / ".venv-selftest").glob("lib/python3*/site-packages/pytest"))
        assert not list((ready_clone / ".venv").glob("lib/python3*/site-packages/pytest"))
        assert not list((ready_clone / ".venv-selftest").glob("lib/python3*/site-packages/idna"))
        subprocess.run([ready_clone / ".venv-selftest" / "bin" / "python", "-c", "import idna"], check=True)


@pytest.mark.thorough
@pytest.mark.parametrize("arguments", bootstrap.PRECOMPILING_ARGUMENTS)
def test_precompiling_commands_work_and_start_no_run(arguments: tuple[str, ...], tmp_path: Path) -> None:
    """The setup ignores their errors, so only this test notices a command that has become outdated."""
    result = subprocess.run([sys.executable, *arguments], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert result.returncode == 0 or "--budget must be" in result.stderr, result.stderr
    assert not list(tmp_path.iterdir())


class TestInstallers:
    """Tests the choice of installers for later packages, such as those of a node's image."""

    @pytest.mark.thorough
    def test_clone_uses_the_installers_of_its_base_environment(self) -> None:
        if not (ROOT / ".venv").exists():
            pytest.skip("these tests were not started by ./splitbrain selftest: there is no .venv")
        uv, pip = bootstrap.find_package_installers(ROOT)
        assert uv.is_uv
        assert uv.command == (str(ROOT / ".venv" / "bin" / "uv"), "pip")
        assert pip.command == (str(ROOT / ".venv" / "bin" / "python"), "-m", "pip")
        assert "Usage" in uv.install("--help").stdout
        assert "Usage" in pip.install("--help").stdout

    @pytest.mark.thorough
    def test_uv_receives_the_index_settings_of_pip(self, monkeypatch: pytest.MonkeyPatch) -> None:
        if not (ROOT / ".venv").exists():
            pytest.skip("these tests were not started by ./splitbrain selftest: there is no .venv")
        monkeypatch.setenv("PIP_INDEX_URL", "http://127.0.0.1:9/simple")
        monkeypatch.setenv("PIP_FIND_LINKS", "/first /second")
        for name in ("UV_DEFAULT_INDEX", "UV_FIND_LINKS"):
            monkeypatch.delenv(name, raising=False)
        uv, pip = bootstrap.find_package_installers(ROOT)
        assert uv.environment["UV_DEFAULT_INDEX"] == "http://127.0.0.1:9/simple"
        assert uv.environment["UV_FIND_LINKS"] == "/first,/second"
        assert pip.environment["PIP_INDEX_URL"] == "http://127.0.0.1:9/simple"

    @pytest.mark.parametrize("available", [{"pip"}, {"uv"}, {"pip", "uv"}, set()])
    def test_outside_a_clone_the_available_pip_and_uv_are_used(
        self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, available: set[str]
    ) -> None:
        python = tmp_path / "of this program" / "python"
        uv_on_path = tmp_path / "on path" / "uv"
        for tool, script_text in ((python, "exit 0" if "pip" in available else "exit 1"), (uv_on_path, "exit 0")):
            tool.parent.mkdir()
            tool.write_text(f"#!/bin/sh\n{script_text}\n")
            tool.chmod(0o755 if tool is python or "uv" in available else 0o644)
        monkeypatch.setattr(sys, "executable", str(python))
        monkeypatch.setenv("PATH", str(uv_on_path.parent))
        commands = [tool.command for tool in bootstrap.find_package_installers(tmp_path)]
        assert commands == [
            *([(str(uv_on_path), "pip")] if "uv" in available else []),
            *([(str(python), "-m", "pip")] if "pip" in available else []),
        ]
