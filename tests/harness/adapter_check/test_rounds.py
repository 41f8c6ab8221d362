"""What is wrong has to show twice before it counts, and what the nodes wrote is kept."""

from __future__ import annotations

import itertools
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from splitbrain.harness.adapter_check import outage_checks
from splitbrain.harness.adapter_check.findings import AdapterFindings
from splitbrain.harness.adapter_check.fixture import NoResponseError
from splitbrain.harness.adapter_check.run_checks import AdapterCheckResult, CheckFunction, CheckStep, run_adapter_check
from splitbrain.harness.adapters.catalog import PreparedAdapter, prepare_adapter
from splitbrain.harness.cluster import NANOSECONDS, ClusterError, NodeEvent

ADAPTER = """
from splitbrain.systems import System

class MyStore(System):
    def read(self, node, key):
        pass
"""


class QuietCluster:
    """Nodes that do nothing but write a line."""

    def __init__(self, adapter: PreparedAdapter, folder: Path, reports: list[Any]) -> None:
        self.adapter, self.backend, self.companions, self.reports = adapter, self, self, reports
        self.node_ids = ("n1", "n2", "n3")
        self.seconds = itertools.count()
        self.network, self.refusal = None, "nobody may touch it"
        (folder / "nodes").mkdir()
        (folder / "nodes/stderr.log").write_text("out of memory")
        (folder / "nodes/large").write_bytes(bytes(2 << 20))

    def ask(self, *_: Any, **__: Any) -> list[str]:
        return ["my-store"]

    def now(self) -> int:
        """Each look at the clock takes a second."""
        return next(self.seconds) * NANOSECONDS

    def poll(self, _until: int) -> list[Any]:
        return self.reports

    def close(self) -> None:
        """There is nothing to end."""


@pytest.fixture
def adapter(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> PreparedAdapter:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    (tmp_path / "my_store.py").write_text(ADAPTER)
    return prepare_adapter(str(tmp_path / "my_store.py"), "", {"cluster": "local"}, print)


def trial(adapter: PreparedAdapter, *checks: CheckFunction, reports: tuple[Any, ...] = ()) -> AdapterCheckResult:
    def opened(*, adapter: PreparedAdapter, folder: Path, **_: Any) -> Any:
        return QuietCluster(adapter, folder, list(reports))

    return run_adapter_check(
        adapter, opened, print, [CheckStep(f"check {number}", each) for number, each in enumerate(checks)]
    )


def wrong(times: int, store: str = "") -> CheckFunction:
    """A check that finds something so many times."""
    left = iter(range(times))

    def check(_bench: object, findings: Any) -> None:
        if next(left, None) is not None:
            findings.add("read", "lies", "Do not", store)

    return check


def test_what_happens_once_does_not_count(adapter: PreparedAdapter) -> None:
    found = trial(adapter, wrong(1))
    assert (found.findings, found.warnings) == ([], [])
    (note,) = [note for note in found.notes if "read()" in note]
    assert note.startswith("this happened once, and not again: read() (my_store.py:5) lies.")


def test_what_happens_twice_counts_and_names_what_the_nodes_wrote(adapter: PreparedAdapter) -> None:
    found = trial(adapter, wrong(2))
    assert [each.message for each in found.findings] == ["read() (my_store.py:5) lies. Do not"]
    kept = [file for file in Path(found.log_folder).rglob("*") if file.is_file()]
    assert {file.name for file in kept} == {"stderr.log"}
    assert kept[0].read_text() == "out of memory"


def test_what_a_broken_store_explains_as_well_is_a_warning_with_both_explanations(adapter: PreparedAdapter) -> None:
    found = trial(adapter, wrong(2, "the store forgets"))
    assert found.findings == []
    (warning,) = found.metadata["warnings"]
    assert "Either the store forgets, or the adapter is wrong" in warning


def test_a_store_that_crashes_is_not_the_fault_of_its_adapter(adapter: PreparedAdapter) -> None:
    ended = NodeEvent(node="n1", kind="process-exited", at=0, fields={"code": 139, "last_lines": ["SIGSEGV"]})
    found = trial(adapter, lambda bench, _: bench.wait(9), reports=(ended,))
    assert found.findings == []
    assert not found.is_complete
    assert [each.method for each in found.warnings] == ["command"]
    assert "n1 ended by itself (exit 139); its last lines: SIGSEGV" in found.warnings[0].problem


@pytest.mark.parametrize(
    "error, is_wrong",
    [
        ("AttributeError: 'Node' object has no attribute 'adress' (my_store.py:6, in connect)", True),
        ("read() (my_store.py:5) did not look at an answer with status 421", True),
        ("timeout (my_store.py:6, in read)", False),
    ],
)
def test_an_operation_that_is_never_answered_may_be_the_store_s_fault(
    adapter: PreparedAdapter, error: str, is_wrong: object
) -> None:
    def asks(_bench: object, _findings: object) -> None:
        raise NoResponseError("read", error)

    found = trial(adapter, asks)
    (told,) = found.findings if is_wrong else found.warnings
    assert told.problem == f"gets no answer although there is no fault: {error}"


def test_steps_that_were_not_reached_are_made_up_for(adapter: PreparedAdapter) -> None:
    """The first one fails once, as on a busy machine."""
    failures = iter([ClusterError("a client died")])
    tried = []

    def fails(_bench: object, _findings: object) -> None:
        if error := next(failures, None):
            raise error

    found = trial(adapter, fails, lambda _bench, _findings: tried.append("second"))
    assert (found.findings, tried) == ([], ["second"])


@pytest.mark.parametrize("durable", [True, False])
def test_only_a_leader_that_keeps_its_data_is_killed_in_the_midst_of_the_trial(
    *, durable: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    killed: list[str] = []
    offer = SimpleNamespace(durable=durable, tempo=1.0, places={})
    monkeypatch.setattr(outage_checks, "_offices", lambda _: ({"n1": 1}, {}))
    monkeypatch.setattr(outage_checks, "_replace", lambda _bench, _findings, leader: killed.append(leader))
    outage_checks.leaders(
        cast("Any", SimpleNamespace(offer=offer, now=lambda: 0.0, nodes=("n1", "n2"))),
        AdapterFindings(cast("Any", offer)),
    )
    assert killed == ["n1"] * durable
