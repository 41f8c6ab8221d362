"""An adapter is tried once for each version of its file, of its store and of the trial, and each time while it is wrong."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec
import pytest

from splitbrain.harness.adapter_check import result_cache
from splitbrain.harness.adapter_check.findings import AdapterFinding
from splitbrain.harness.adapter_check.run_checks import AdapterCheckResult
from splitbrain.harness.adapters.catalog import PreparedAdapter, prepare_adapter

ADAPTER = """
from beside import PORT
from splitbrain.systems import System

class MyStore(System):
    port = PORT
    settings = {"flush": 1}
"""


class Tries:
    """Counts the trials, which all come to the same."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.count = folder, 0
        self.trial = AdapterCheckResult(
            [], ["a note"], ["one check"], ["sh", "-c", f"exec {folder}/store --data {folder}/nodes"], 1.0
        )
        for name, text in {"my_store.py": ADAPTER, "beside.py": "PORT = 8000\n", "store": "the first version"}.items():
            self.write(name, text)

    def write(self, name: str, text: str) -> None:
        (self.folder / name).write_text(text)

    def adapter(self, **settings: Any) -> PreparedAdapter:
        return prepare_adapter(str(self.folder / "my_store.py"), "", {"cluster": "local", **settings}, print)

    def with_flush(self, value: int) -> PreparedAdapter:
        return prepare_adapter(str(self.folder / "my_store.py"), "", {"cluster": "local"}, print, (f"flush={value}",))

    def run(self, adapter: PreparedAdapter | None = None, nodes: int = 3) -> int:
        """How often it was tried by now, one run later."""

        def opened(**_: Any) -> Any:
            raise AssertionError

        assert result_cache.check_if_needed(adapter or self.adapter(), opened, print, nodes) == self.trial
        return self.count


@pytest.fixture
def tries(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Tries:
    made = Tries(tmp_path)

    def try_out(*_: object, **__: object) -> AdapterCheckResult:
        made.count += 1
        return made.trial

    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setattr(result_cache, "try_out", try_out)
    return made


def test_each_version_is_tried_once(tries: Tries) -> None:
    assert [tries.run(), tries.run(), tries.run(tries.adapter(seed=2))] == [1, 1, 1]
    tries.write("my_store.py", f"{ADAPTER}    tempo = 2\n")
    assert [tries.run(), tries.run()] == [2, 2]
    tries.write("beside.py", "PORT = 8001\n")
    assert [tries.run(), tries.run()] == [3, 3]
    tries.write("store", "the second version")
    assert [tries.run(), tries.run()] == [4, 4]
    (tries.folder / "store").unlink()
    assert tries.run() == 5


def test_a_wrong_adapter_is_tried_again(tries: Tries) -> None:
    tries.trial = msgspec.structs.replace(
        tries.trial, findings=[AdapterFinding("read", "my_store.py:9", "lies", "Do not")]
    )
    assert [tries.run(), tries.run()] == [1, 2]


def test_a_warning_is_shown_before_each_run(tries: Tries, capsys: pytest.CaptureFixture[str]) -> None:
    unclear = AdapterFinding("command", "my_store.py:7", "starts nodes that forget", "Look", "the store forgets")
    tries.trial = msgspec.structs.replace(tries.trial, warnings=[unclear])
    assert [tries.run(), tries.run()] == [1, 1]
    assert capsys.readouterr().out.count(unclear.message) == 2


def test_a_clean_result_holds_for_other_settings_and_numbers_of_nodes(tries: Tries) -> None:
    assert [tries.run(), tries.run(tries.with_flush(2)), tries.run(tries.with_flush(3), nodes=5)] == [1, 1, 1]


def test_a_result_from_one_node_does_not_hold_for_more(tries: Tries) -> None:
    tries.trial = msgspec.structs.replace(tries.trial, nodes=1)
    assert [tries.run(nodes=1), tries.run(tries.with_flush(2), nodes=1), tries.run(nodes=3)] == [1, 1, 2]


def test_a_cached_warning_names_its_settings_and_holds_for_one_number_of_nodes(tries: Tries) -> None:
    warning = AdapterFinding("command", "my_store.py:7", "starts nodes that forget", "Look", "the store forgets")
    tries.trial = msgspec.structs.replace(tries.trial, warnings=[warning], settings=("flush=0",))
    tries.run(tries.with_flush(0))
    cached = result_cache.check_if_needed(tries.with_flush(2), lambda **_: None, print, 3)
    assert cached is not None
    assert [warning.problem for warning in cached.warnings] == ["starts nodes that forget (seen with --set flush=0)"]
    assert tries.count == 1
    assert tries.run(tries.with_flush(0), nodes=5) == 2


def test_an_incomplete_check_is_repeated_with_other_settings(tries: Tries) -> None:
    tries.trial = msgspec.structs.replace(tries.trial, is_complete=False)
    assert [tries.run(), tries.run(), tries.run(tries.with_flush(2))] == [1, 1, 2]


def test_a_refusal_by_try_replaces_a_cached_pass(tries: Tries) -> None:
    tries.run()
    tries.trial = msgspec.structs.replace(tries.trial, findings=[AdapterFinding("read", "", "lies", "Do not")])
    result_cache.check_and_cache(tries.with_flush(2), lambda **_: None, print, 3)
    assert tries.run(tries.with_flush(2)) == 3


def test_what_was_kept_in_another_way_is_tried_again(tries: Tries) -> None:
    tries.run()
    (file,) = (tries.folder / "cache/splitbrain/trials").iterdir()
    file.write_text("{}")
    assert tries.run() == 2


@pytest.mark.parametrize("name", ["etcd", "maelstrom:./node"])
def test_adapters_that_ship_need_no_trial(tries: Tries, name: str) -> None:
    shipped = msgspec.structs.replace(tries.adapter(), name=name)
    assert result_cache.check_if_needed(shipped, lambda **_: None, print, 3) is None
    assert tries.count == 0
