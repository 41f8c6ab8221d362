"""Compiles small kernels, and loads them in other processes from files that may be damaged, outdated or unwritable."""

import os
import subprocess
import sys
from collections import namedtuple
from typing import NamedTuple

import numpy as np
import pytest

from splitbrain.checker import precompile
from splitbrain.checker.formats.fast import scanner
from splitbrain.checker.machine_code import object_files
from splitbrain.checker.machine_code.kernels import Kernel, kernel
from splitbrain.checker.machine_code.symbols import name_symbol
from splitbrain.checker.search import breadth_first_loops, compiled_depth_first

PROGRAM = """
import sys
from splitbrain.checker.machine_code.kernels import kernel

def subtract(left, right) -> int:
    return left - right

print(kernel(subtract)(5, 3), "numba" in sys.modules)
"""


@pytest.fixture
def run(tmp_path):
    """Returns a function that gives the kernel's result, whether it was compiled, and the warnings."""
    (tmp_path / "program.py").write_text(PROGRAM)

    def run_program(**variables):
        environment = {**os.environ, "NUMBA_CACHE_DIR": str(tmp_path / "cache"), **variables}
        command = [sys.executable, tmp_path / "program.py"]
        process = subprocess.run(command, env=environment, capture_output=True, text=True, check=True)
        return (process.stdout + process.stderr).strip()

    return run_program


@pytest.mark.slow
def test_kernel_is_compiled_once_and_again_if_its_file_is_damaged(run, tmp_path):
    assert [run(), run()] == ["2 True", "2 False"]
    (file,) = tmp_path.glob("cache/*.o")
    content = file.read_bytes()
    file.write_bytes(content[:-40])
    assert (run(), file.read_bytes()) == ("2 True", content)


def test_symbol_follows_the_loaded_code_its_constants_and_its_fields_but_no_file(tmp_path):
    def name(expression="left - right", factor=1, fields="left right"):
        source = f"def inner(left, right): return {expression}\ndef outer(pair): return FACTOR * inner(*pair)"
        names = {"FACTOR": factor}
        exec(compile(source, str(tmp_path / "kernel.py"), "exec"), names)  # noqa: S102
        return name_symbol(names["outer"], (tuple, (namedtuple("Pair", fields), int, int)))  # noqa: PYI024

    original = name()
    (tmp_path / "kernel.py").write_text("# An update has replaced the file.")
    assert name() == original
    others = [name("left + right"), name("right - left"), name(factor=3), name(fields="right left")]
    others += [name("left - 1"), name("left - 2"), name(factor=np.arange(2000)), name(factor=np.arange(2000) % 1999)]
    assert len({original, *others}) == 9


@pytest.mark.slow
def test_kernel_runs_and_warns_if_no_folder_can_be_written(run, tmp_path):
    result, warning = run(NUMBA_CACHE_DIR=str(tmp_path / "program.py" / "cache")).splitlines()
    assert (result, "NUMBA_CACHE_DIR" in warning) == ("2 True", True)


class Table(NamedTuple):
    cells: np.ndarray
    unused: None
    addend: int


def add_to_last_row(table, factors) -> None:
    for column in range(table.cells.shape[1]):
        table.cells[-1, column] += factors[column] * table.addend


def count_in_new_array(size) -> int:
    return len(np.arange(size)[1:].copy())


def test_kernel_changes_arrays_of_any_shape_and_type_in_place(tmp_path, monkeypatch):
    monkeypatch.setenv("NUMBA_CACHE_DIR", str(tmp_path))
    table, factors = Table(np.ones((2, 3), np.int32), None, -2), np.array([1, 0, 200], np.uint8)
    assert not kernel(add_to_last_row).is_ready()
    kernel(add_to_last_row)(table, factors)
    assert table.cells.tolist() == [[1, 1, 1], [-1, 1, -399]]
    assert Kernel(add_to_last_row).is_ready()
    with pytest.raises(TypeError, match="contiguous"):
        kernel(add_to_last_row)(table, factors[::-1])


def test_code_that_needs_numbas_library_runs_but_is_not_stored(tmp_path, monkeypatch):
    monkeypatch.setenv("NUMBA_CACHE_DIR", str(tmp_path))
    assert kernel(count_in_new_array)(5) == 4
    assert not Kernel(count_in_new_array).is_ready()


@pytest.mark.slow
def test_large_kernels_need_nothing_of_numbas():
    """Otherwise each process would compile them again, without a word."""
    precompile.precompile_depth_first_search()
    precompile.precompile_breadth_first_search()
    scanner.scan_lines(b"", 0)
    for each in (
        scanner._scan,
        compiled_depth_first.run_depth_first_search_loop,
        breadth_first_loops.run_breadth_first_search_loop,
    ):
        assert object_files.is_stored(each.function)
