"""Tests that short commands import only what they use, and that the shortcuts for this change no behavior."""

from __future__ import annotations

import subprocess
import sys
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import typer
from typer.exceptions import TyperException
from typer.main import get_command

from splitbrain.harness.__main__ import COMMANDS, build_app
from splitbrain.harness.campaigns.executors.preloading import preload_run_modules
from splitbrain.harness.commands.terminal_output import print_verdict
from tests.support.harness.sample_run_folder import write_run_folder

LIST_MODULES = """
import atexit, sys
atexit.register(lambda: print(*sys.modules))
from splitbrain.__main__ import main
main()
"""
NEVER_NEEDED = {
    *("pydantic", "markdown_it", "rich", "numba", "numpy.ma", "scipy", "pandas", "pyarrow", "docker", "ssl"),
    "multiprocessing",
    *("raftnode", "workloads", "harness.adapters", "harness.faults", "harness.config", "checker.streaming"),
}
SLOW_LIBRARIES = {"docker", "requests", "pandas", "scipy.special", "pydantic", "vl_convert"}


def list_imported_modules(*arguments: str, status: int = 0) -> set[str]:
    command = [sys.executable, "-P", "-c", LIST_MODULES, *arguments]
    process = subprocess.run(command, capture_output=True, text=True, check=False)
    assert process.returncode == status, process.stderr
    modules = {name.removeprefix("splitbrain.") for name in process.stdout.splitlines()[-1].split()}
    assert "harness.__main__" in modules
    return modules


def test_help_imports_no_checker() -> None:
    assert not list_imported_modules("--help") & {*NEVER_NEEDED, "numpy", "msgspec"}


@pytest.mark.parametrize("name", sorted(COMMANDS.keys() - {"convert", "selftest"}))  # `convert` lists the readers.
@pytest.mark.parametrize("option, status", [("--help", 0), ("--no-such-option", 2)])
def test_help_and_usage_error_of_a_command_import_only_its_declaration(name: str, option: str, status: int) -> None:
    modules = list_imported_modules(name, option, status=status)
    catalogs = {"new": "harness.adapters", "kv": "raftnode"}  # Their help names some of the entries.
    unneeded = NEVER_NEEDED - {"harness.config"} | {"numpy", "harness.cluster", "harness.config.spec"}
    assert f"harness.commands.{COMMANDS[name].module_name}" not in modules
    assert modules & unneeded <= {catalogs.get(name)}


def test_version_imports_no_checker() -> None:
    assert not list_imported_modules("--version") & {*SLOW_LIBRARIES, "numpy", "raftnode"}


def test_show_imports_neither_the_runner_nor_the_pages(tmp_path: Path) -> None:
    modules = list_imported_modules("show", str(write_run_folder(tmp_path / "run")))
    unneeded = {"pyarrow", "jinja2", "harness.runner", "harness.driver", "harness.adapters.catalog"}
    assert not modules & {*SLOW_LIBRARIES, *unneeded, "harness.analysis.analyze", "checker.algorithms"}


@pytest.mark.parametrize("name", ["run", "campaign", "triage", "report", "list", "new"])
def test_command_starts_without_slow_libraries(name: str) -> None:
    code = f"import sys, splitbrain.harness.commands.{name}; print(*sys.modules)"
    modules = set(subprocess.check_output([sys.executable, "-P", "-c", code], text=True).split())
    assert not modules & {*SLOW_LIBRARIES, "jinja2"}
    if name == "run":
        assert not modules & {"pyarrow", "splitbrain.harness.sim.run", "splitbrain.harness.campaigns"}


@pytest.mark.parametrize("cluster", ["sim", pytest.param("local", marks=[pytest.mark.slow, pytest.mark.thorough])])
def test_whole_run_imports_neither_docker_nor_pandas(cluster: str, tmp_path: Path) -> None:
    options = ["--cluster", cluster, "--nodes", "1", "--faults", "none", "--time", "10", "--rate", "100", "--seed", "1"]
    modules = list_imported_modules("run", *options, "--out", str(tmp_path))
    assert (tmp_path / "latest" / "report.html").is_file()
    assert not modules & (SLOW_LIBRARIES - {"vl_convert"})  # That one fills a cache.


@pytest.mark.parametrize(
    "result,status,unneeded", [("null", 0, {"checker.explain.explanation", "checker.fate.classifier"}), ("7", 1, set())]
)
def test_check_of_a_file_imports_nothing_of_runs(result: str, status: int, unneeded: set[str], tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    path.write_text(f'{{"process":0,"type":"invoke","f":"read"}}\n{{"process":0,"type":"ok","value":{result}}}\n')
    modules = list_imported_modules("check", str(path), "--budget", "600", "--model", "register", status=status)
    assert not modules & (NEVER_NEEDED | unneeded)


def test_check_of_a_run_imports_neither_its_record_nor_what_runs_need(tmp_path: Path) -> None:
    modules = list_imported_modules("check", str(write_run_folder(tmp_path / "run")))
    assert not modules & {"docker", "harness.reports.stored_run", "harness.analysis.analyze"}


def test_checker_offers_the_function_check_even_if_its_module_is_imported_first() -> None:
    code = "import splitbrain.checker.check, splitbrain.checker as c; assert callable(c.check) and c.recorder"
    subprocess.run([sys.executable, "-P", "-c", code], check=True)


def test_modules_are_frozen_even_if_python_has_frozen_some_objects_itself() -> None:
    """Python 3.12 does that at its start."""
    code = """
import gc
gc.freeze()
before = gc.get_freeze_count()
from splitbrain.harness.__main__ import build_app
build_app(["selftest"])
assert gc.get_freeze_count() > before
"""
    subprocess.run([sys.executable, "-P", "-c", code], check=True)


def convert_or_describe_error(convert: Any, context: typer.Context, value: object) -> str:
    try:
        return repr(convert(context, value))
    except TyperException as error:
        return f"{type(error)}: {error}"


@pytest.mark.parametrize("name", COMMANDS)
def test_plain_values_are_converted_as_typer_does(name: str) -> None:
    command = get_command(build_app([name])).commands[name]
    context = typer.Context(command)
    words = ["", "0", "007", "70000", "1.5", "-1", "1e3", "x", ".", __file__, "\udcff"]
    for parameter in command.get_params(context):
        if parameter.name == "help":
            continue
        values = [(), *([word] for word in words)] if parameter.multiple or parameter.nargs == -1 else words
        for value in (None, parameter.default, *values):
            expected = convert_or_describe_error(partial(type(parameter).process_value, parameter), context, value)
            assert convert_or_describe_error(parameter.process_value, context, value) == expected, parameter.name


def test_library_that_cannot_be_imported_is_no_violation() -> None:
    code = f"import sys; sys.modules['msgspec'] = None\n{LIST_MODULES}"
    command = [sys.executable, "-P", "-c", code, "check", "history.jsonl"]
    process = subprocess.run(command, capture_output=True, text=True, check=False)
    assert process.returncode == 4
    assert "msgspec" in process.stderr


@pytest.mark.parametrize(
    "is_terminal, variables, has_colours",
    [
        (True, {}, True),
        (False, {}, False),
        (False, {"FORCE_COLOR": "1"}, True),
        (True, {"NO_COLOR": "1"}, False),
        (True, {"TERM": "dumb"}, False),
    ],
)
def test_verdict_has_colours_only_where_they_are_wanted(is_terminal, variables, has_colours, monkeypatch, capsys):
    for name in ("FORCE_COLOR", "NO_COLOR", "TERM"):
        monkeypatch.setenv(name, variables.get(name, ""))
    monkeypatch.setattr(sys.stdout, "isatty", lambda: is_terminal)
    print_verdict("invalid", "[b]\x1b[2J", ["C:\\"])
    verdict, text = capsys.readouterr().out.split("  ", 1)
    assert ("\x1b[31m" in verdict) == has_colours
    assert text == "[b]\\x1b[2J\n    C:\\\n"


def test_modules_that_a_pool_preloads_exist() -> None:
    for cluster in ("sim", "local", "docker"):
        preload_run_modules(cluster)


def test_command_starts_no_blas_threads_and_leaves_the_environment_as_it_was(monkeypatch):
    monkeypatch.delenv("OPENBLAS_NUM_THREADS")
    code = (
        "import os; from splitbrain.harness.__main__ import run_command_line as run; run(['check', '']); import numpy;"
        "print(len(os.listdir('/proc/self/task')), os.environ.get('OPENBLAS_NUM_THREADS'))"
    )
    assert subprocess.check_output([sys.executable, "-P", "-c", code], text=True) == "1 None\n"
