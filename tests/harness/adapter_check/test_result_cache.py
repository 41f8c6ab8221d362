"""An adapter is checked once for each version of its file, its store and the check, unless it is wrong."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

import msgspec
import pytest

from splitbrain.harness.adapter_check import result_cache
from splitbrain.harness.adapter_check.conformance import AdapterCheckResult
from splitbrain.harness.adapter_check.findings import AdapterFinding
from splitbrain.harness.adapters import catalog
from splitbrain.harness.adapters.catalog import PreparedAdapter, find_and_set_up_adapter
from splitbrain.harness.adapters.loader import AdapterChoice, LoadResult, load_adapter_and_call_prepare

ADAPTER = """
from beside import PORT
from splitbrain.systems import System

class MyStore(System):
    port = PORT
    settings = {"flush": 1}
"""


class FakeChecks:
    """Stands in for the adapter check, always with the same result, and counts the calls."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.count = folder, 0
        self.result = AdapterCheckResult(
            [], ["a note"], ["one check"], ["sh", "-c", f"exec {folder}/store --data {folder}/nodes"], 1.0
        )
        for name, text in {"my_store.py": ADAPTER, "beside.py": "PORT = 8000\n", "store": "the first version"}.items():
            self.write_file(name, text)

    def write_file(self, name: str, text: str) -> None:
        (self.folder / name).write_text(text)

    def prepare(self, **settings: Any) -> PreparedAdapter:
        return find_and_set_up_adapter(str(self.folder / "my_store.py"), "", {"cluster": "local", **settings}, print)

    def prepare_with_flush(self, value: int) -> PreparedAdapter:
        return find_and_set_up_adapter(
            str(self.folder / "my_store.py"), "", {"cluster": "local"}, print, (f"flush={value}",)
        )

    def count_after_run(self, adapter: PreparedAdapter | None = None, nodes: int = 3) -> int:
        """Does what a run does before it starts, and returns how often the adapter has been checked so far."""

        def open_cluster(**_: Any) -> Any:
            raise AssertionError

        assert (
            result_cache.check_adapter_unless_cached(adapter or self.prepare(), open_cluster, print, nodes)
            == self.result
        )
        return self.count


@pytest.fixture
def checks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeChecks:
    fake_checks = FakeChecks(tmp_path)

    def run_fake_check(*_: object, **__: object) -> AdapterCheckResult:
        fake_checks.count += 1
        return fake_checks.result

    def load_in_this_process(choice: AdapterChoice) -> LoadResult:
        try:
            return load_adapter_and_call_prepare(choice)
        finally:
            del sys.modules["beside"]

    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setattr(catalog, "_load_in_subprocess", load_in_this_process)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setattr(result_cache, "run_adapter_check", run_fake_check)
    return fake_checks


def test_each_version_is_checked_once(checks: FakeChecks) -> None:
    assert [checks.count_after_run(), checks.count_after_run(), checks.count_after_run(checks.prepare(seed=2))] == [
        1,
        1,
        1,
    ]
    checks.write_file("my_store.py", f"{ADAPTER}    time_scale = 2\n")
    assert [checks.count_after_run(), checks.count_after_run()] == [2, 2]
    checks.write_file("beside.py", "PORT = 8001\n")
    assert [checks.count_after_run(), checks.count_after_run()] == [3, 3]
    checks.write_file("store", "the second version")
    assert [checks.count_after_run(), checks.count_after_run()] == [4, 4]
    (checks.folder / "store").unlink()
    assert checks.count_after_run() == 5


def test_a_wrong_adapter_is_checked_again(checks: FakeChecks) -> None:
    checks.result = msgspec.structs.replace(
        checks.result, findings=[AdapterFinding("read", "my_store.py:9", "is wrong", "Fix it")]
    )
    assert [checks.count_after_run(), checks.count_after_run()] == [1, 2]


def test_a_warning_is_shown_before_each_run(checks: FakeChecks, capsys: pytest.CaptureFixture[str]) -> None:
    warning = AdapterFinding("command", "my_store.py:7", "starts nodes that forget", "Look", "the store forgets")
    checks.result = msgspec.structs.replace(checks.result, warnings=[warning])
    assert [checks.count_after_run(), checks.count_after_run()] == [1, 1]
    assert capsys.readouterr().out.count(warning.message) == 2


def test_a_clean_result_holds_for_other_settings_and_numbers_of_nodes(checks: FakeChecks) -> None:
    assert [
        checks.count_after_run(),
        checks.count_after_run(checks.prepare_with_flush(2)),
        checks.count_after_run(checks.prepare_with_flush(3), nodes=5),
    ] == [1, 1, 1]


def test_a_result_from_one_node_does_not_hold_for_more(checks: FakeChecks) -> None:
    checks.result = msgspec.structs.replace(checks.result, nodes=1)
    assert [
        checks.count_after_run(nodes=1),
        checks.count_after_run(checks.prepare_with_flush(2), nodes=1),
        checks.count_after_run(nodes=3),
    ] == [1, 1, 2]


def test_a_cached_warning_names_its_settings_and_holds_for_one_number_of_nodes(checks: FakeChecks) -> None:
    warning = AdapterFinding("command", "my_store.py:7", "starts nodes that forget", "Look", "the store forgets")
    checks.result = msgspec.structs.replace(checks.result, warnings=[warning], settings=("flush=0",))
    checks.count_after_run(checks.prepare_with_flush(0))
    cached = result_cache.check_adapter_unless_cached(checks.prepare_with_flush(2), lambda **_: None, print, 3)
    assert cached is not None
    assert [warning.problem for warning in cached.warnings] == ["starts nodes that forget (seen with --set flush=0)"]
    assert checks.count == 1
    assert checks.count_after_run(checks.prepare_with_flush(0), nodes=5) == 2


def test_an_incomplete_check_is_repeated_with_other_settings(checks: FakeChecks) -> None:
    checks.result = msgspec.structs.replace(checks.result, is_complete=False)
    assert [
        checks.count_after_run(),
        checks.count_after_run(),
        checks.count_after_run(checks.prepare_with_flush(2)),
    ] == [1, 1, 2]


def test_a_refusal_by_try_replaces_a_cached_pass(checks: FakeChecks) -> None:
    checks.count_after_run()
    checks.result = msgspec.structs.replace(checks.result, findings=[AdapterFinding("read", "", "is wrong", "Fix it")])
    result_cache.check_adapter_and_cache_result(checks.prepare_with_flush(2), lambda **_: None, print, 3)
    assert checks.count_after_run(checks.prepare_with_flush(2)) == 3


def test_an_unreadable_cache_entry_is_ignored(checks: FakeChecks) -> None:
    checks.count_after_run()
    (file,) = (checks.folder / "cache/splitbrain/trials").iterdir()
    file.write_text("{}")
    assert checks.count_after_run() == 2


@pytest.mark.parametrize("name", ["etcd", "maelstrom:./node"])
def test_shipped_adapters_are_not_checked(checks: FakeChecks, name: str) -> None:
    shipped = msgspec.structs.replace(checks.prepare(), name=name)
    assert result_cache.check_adapter_unless_cached(shipped, lambda **_: None, print, 3) is None
    assert checks.count == 0


def test_cached_command_is_private(checks):
    checks.count_after_run()
    files = list((result_cache.cache_folder() / "trials").iterdir())
    assert {path.stat().st_mode & 0o077 for path in (*files, files[0].parent)} == {0}
