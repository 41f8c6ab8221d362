"""Tests that the checker recovers by itself from a numba cache that can no longer be loaded."""

from __future__ import annotations

import importlib
import sys
from collections.abc import Iterator
from pathlib import Path

import numba
import pytest

KERNEL_SOURCE = """
from splitbrain.checker.search.numba_helpers import compile_with_numba

@compile_with_numba
def add_fields(pair):
    return pair.left + pair.right
"""
ARGUMENT_SOURCE = """
from typing import NamedTuple

class Pair(NamedTuple):
    left: int
    right: int
"""
MODULES = ("cached_kernel", "old_name", "new_name")


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Returns a folder with a kernel, its cache, and the module `old_name` with the type of its argument."""
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(numba.config, "CACHE_DIR", str(tmp_path / "cache"))
    (tmp_path / "cached_kernel.py").write_text(KERNEL_SOURCE)
    (tmp_path / "old_name.py").write_text(ARGUMENT_SOURCE)
    assert not is_served_from_cache("old_name")
    yield tmp_path
    forget_modules()


def forget_modules() -> None:
    for name in MODULES:
        sys.modules.pop(name, None)
    importlib.invalidate_caches()


def is_served_from_cache(argument_module: str) -> bool:
    """Imports the kernel anew and calls it, as a new process would. Returns whether it ran without compiling."""
    forget_modules()
    kernel = importlib.import_module("cached_kernel").add_fields
    assert kernel(importlib.import_module(argument_module).Pair(2, 3)) == 5
    return bool(kernel.stats.cache_hits)


def test_cache_that_refers_to_a_renamed_module_is_replaced(folder: Path) -> None:
    (folder / "old_name.py").rename(folder / "new_name.py")
    assert not is_served_from_cache("new_name")
    assert is_served_from_cache("new_name")


@pytest.mark.parametrize("suffix", ["nbi", "nbc"])
def test_truncated_cache_file_is_replaced(suffix: str, folder: Path) -> None:
    (file,) = folder.rglob(f"*.{suffix}")
    file.write_bytes(file.read_bytes()[:40])
    assert not is_served_from_cache("old_name")
    assert is_served_from_cache("old_name")


def test_kernel_runs_even_if_its_stale_cache_cannot_be_replaced(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse_to_write(*_: object) -> None:
        raise PermissionError

    (folder / "old_name.py").rename(folder / "new_name.py")
    # Root can write anywhere, so permissions would not do.
    monkeypatch.setattr("numba.core.caching.IndexDataCacheFile._open_for_write", refuse_to_write)
    assert not is_served_from_cache("new_name")


def test_cache_works_if_numbas_internals_have_changed(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr("numba.core.runtime.rtsys.__class__.initialize")
    monkeypatch.setattr("numba.core.cpu.CPUContext.refresh", lambda _: None)  # Today's numba would miss the method.
    assert is_served_from_cache("old_name")
