"""Compiles small kernels, and loads them in other processes from files that may be damaged, outdated or unwritable."""

import os
import subprocess
import sys
from typing import NamedTuple

import numpy as np
import pytest

from splitbrain.checker import precompile
from splitbrain.checker.formats.fast import scanner
from splitbrain.checker.machine_code import object_files
from splitbrain.checker.machine_code.kernels import Kernel, kernel
from splitbrain.checker.search import breadth_first_loops, compiled_depth_first

PROGRAM = """
import sys
from splitbrain.checker.machine_code.kernels import kernel
from other import FACTOR, Pair, subtract

def combine(pair) -> int:
    return FACTOR * subtract(pair.left, pair.right)

print(kernel(combine)(Pair(5, 3)), "numba" in sys.modules)
"""
OTHER = """
import os
from collections import namedtuple
FACTOR = int(os.environ.get("FACTOR", 1))
Pair = namedtuple("Pair", os.environ.get("FIELDS", "left right"))
def subtract(left, right):
    return left - right
"""


@pytest.fixture
def run(tmp_path):
    """Returns a function that gives the kernel's result, whether it was compiled, and the warnings."""
    (tmp_path / "program.py").write_text(PROGRAM)
    (tmp_path / "other.py").write_text(OTHER)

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
    file.write_bytes(file.read_bytes()[:-40])
    assert [run(), run()] == ["2 True", "2 False"]


@pytest.mark.slow
def test_outdated_file_is_not_loaded(run, tmp_path):
    assert [run(), run(FACTOR="3"), run(FIELDS="right left")] == ["2 True", "6 True", "-2 True"]
    (tmp_path / "other.py").write_text(OTHER.replace("left - right", "left + right + 0"))
    assert run() == "8 True"


@pytest.mark.slow
def test_update_under_a_running_process_does_not_spoil_later_ones(run, tmp_path):
    update = "import other; open(other.__file__, 'a').write('def subtract(left, right): return 0')\n"
    (tmp_path / "other.py").write_text(OTHER + "\n")
    (tmp_path / "program.py").write_text(PROGRAM.replace("print(", update.replace("0')", "0\\n')") + "print("))
    assert [run(), run()] == ["2 True", "0 True"]


def test_kernel_runs_and_warns_if_no_folder_can_be_written(run, tmp_path):
    result, warning = run(NUMBA_CACHE_DIR=str(tmp_path / "other.py" / "cache")).splitlines()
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
