"""Runs power cuts against stores whose writes are hard to see. None of them may get a pass that it has not earned."""

from __future__ import annotations

import ctypes
import errno
from pathlib import Path

import msgspec
import pytest

from splitbrain.harness.analysis.caveats import list_caveats
from splitbrain.harness.analysis.durability import (
    CRITERION_NAME,
    evaluate_durability_criteria,
    make_notes_about_disk_model,
)
from splitbrain.harness.cluster import Fault, FaultProgress
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.disk.disk_fault_interface import Ext4Safeguard, PowerCutLosses
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.recording.recorder import StepRecorder
from splitbrain.harness.faults.step import Effect
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.run_log import RunLog, create_empty_run_log
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from tests.harness.faults.storage.test_power import REGISTER_STORE_SOURCE
from tests.support.harness.scripted_run import record_crash

pytestmark = pytest.mark.slow

IO_URING_SETUP = 425
POWER_CUT = Fault("power-1", "power", "power", ("all",), {"order": ("n1",)}, 2 * SECOND, 3 * SECOND)
NEVER_SYNC = "os.fdatasync = lambda _: None"
MOVE_OUTSIDE = "data += '/..'"
WRITE_TRACE = "os.fdatasync = lambda _: open('trace', 'a').write('.')"
OPEN_WITH_DSYNC = "os.open('log', os.O_RDWR | os.O_CREAT | os.O_DSYNC)"
REQUIRE_IO_URING = (
    f"import ctypes; ctypes.CDLL(None, use_errno=True).syscall({IO_URING_SETUP}, 0, 0);"
    f" assert ctypes.get_errno() != {errno.ENOSYS}"
)


def run_store(folder: Path, *statements: str, faults: tuple[str, ...] = ("power",)) -> RunResult:
    """Runs a correct store, which first executes the statements."""
    header = "def main(host, port, data, sync_policy):\n"
    (folder / "store.py").write_text(REGISTER_STORE_SOURCE.replace(header, f"{header}    {'; '.join(statements)}\n"))
    plan = Plan(
        system=str(folder / "store.py"),
        build="first",
        workloads=("register",),
        nodes=1,
        faults=faults,
        scheduled_faults=() if "chaos" in faults else (POWER_CUT,),
        skip_adapter_check=True,
        seconds=10.0,
        rate=60.0,
        concurrency=3,
        out=str(folder),
    )
    return run_plan(plan, SilentProgress(), report=False)


@pytest.mark.thorough
@pytest.mark.parametrize(
    "statement, explanation",
    [
        (WRITE_TRACE, "which reached only trace"),
        (NEVER_SYNC, "found no recent write"),
        ("pass", "n1/log outside its data folder"),
    ],
)
def test_data_outside_the_data_folder_is_inconclusive(tmp_path: Path, statement: str, explanation: str) -> None:
    result = run_store(tmp_path, MOVE_OUTSIDE, statement)
    assert result.outcome == Outcome.INCONCLUSIVE
    assert any(CRITERION_NAME in reason and explanation in reason for reason in result.reasons), result.reasons


def test_chaos_may_pass_with_a_caveat_until_a_cut_reaches_the_data() -> None:
    log = create_empty_run_log(Plan(nodes=1, faults=("chaos",)), ())
    log.faults.disks.power_cuts.append(("n1", PowerCutLosses(0, 0, 0, 0, [])))
    assert not evaluate_durability_criteria(log)
    assert list_caveats(log, {})[0].startswith("not tested: durability")
    log.faults.disks.power_cuts.append(("n1", PowerCutLosses(0, 0, 1, 0, [], has_recent_syncs=True)))
    assert not list_caveats(log, {})


@pytest.mark.thorough
@pytest.mark.parametrize("statement, outcome", [(NEVER_SYNC, Outcome.VIOLATION), ("pass", Outcome.PASS)])
def test_first_cut_tests_a_file_that_is_also_open_with_dsync(tmp_path: Path, statement: str, outcome: Outcome) -> None:
    result = run_store(tmp_path, OPEN_WITH_DSYNC, statement)
    assert result.outcome == outcome, result.reasons
    assert not any("durability" in line or "ext4" in line for line in (*result.reasons, *result.caveats))


@pytest.mark.thorough
def test_violation_says_that_the_cut_was_harsher_than_ext4(tmp_path: Path) -> None:
    result = run_store(
        tmp_path,
        "assert not Path('meta').exists() or Path('meta').read_text()",
        "os.fdatasync = lambda fd: (Path('new').write_text('1'), os.rename('new', 'meta'), os.fsync(fd))",
    )
    assert result.outcome == Outcome.VIOLATION
    assert any("harsher than ext4" in reason and "meta: replaced" in reason for reason in result.reasons)


@pytest.mark.parametrize(
    "fault, outcome", [("power", Outcome.INCONCLUSIVE), pytest.param("chaos", Outcome.PASS, marks=pytest.mark.thorough)]
)
def test_store_that_needs_io_uring_runs_without_disk_faults(tmp_path: Path, fault: str, outcome: Outcome) -> None:
    ctypes.CDLL(None, use_errno=True).syscall(IO_URING_SETUP, 0, 0)
    if ctypes.get_errno() in {errno.ENOSYS, errno.EPERM}:
        pytest.skip("this machine has no io_uring")
    result = run_store(tmp_path, REQUIRE_IO_URING, faults=(fault,))
    assert result.outcome == outcome, result.reasons
    assert any("not tested" in line and "io_uring" in line for line in (*result.reasons, *result.caveats))


def test_mere_probe_for_io_uring_does_not_excuse_an_exit() -> None:
    log = create_empty_run_log(Plan(nodes=1), ())
    log.faults.disks.io_uring_nodes.append("n1")
    assert not list_caveats(log, {})
    for line, note_count in (("panic during recovery", 0), ("io_uring_setup failed", 1)):
        record_crash(log, "n1", 0, last_lines=[line])
        assert len(make_notes_about_disk_model(log, [])) == note_count


def test_cut_of_one_node_that_synced_nothing_gets_a_caveat() -> None:
    log = create_empty_run_log(Plan(nodes=3, faults=("power:leader",)), ())
    log.faults.disks.power_cuts.append(("n1", PowerCutLosses(1, 1, 0, 1, ["trace"])))
    [caveat] = list_caveats(log, {})
    assert "not tested: durability" in caveat
    assert "reached only trace" in caveat


def add_restart(log: RunLog, fault_type: str, effect: Effect) -> None:
    """Restarts n1 at 1 s."""
    fault = Fault(f"{fault_type}-1", fault_type, fault_type, ("n1",), {}, SECOND, SECOND)
    log.prepend_fault(fault)
    records: list[dict] = []
    with StepRecorder(lambda: SECOND, records.append).record_restart("n1", effect=effect):
        pass
    log.faults.steps += [FaultProgress(fault.id, FaultPhase.STEP, SECOND, {}, record) for record in records]


def test_cut_of_a_restarting_node_says_nothing_about_its_syncs() -> None:
    log = create_empty_run_log(Plan(nodes=3, faults=("power",)), (POWER_CUT,))
    losses = PowerCutLosses(0, 0, 0, 0, [])
    log.faults.disks.power_cuts.append(("n1", losses))
    evidence = {"lost": {"n1": msgspec.to_builtins(losses)}}
    add_restart(log, "crash", Effect.KILL)
    log.faults.steps.append(FaultProgress(POWER_CUT.id, FaultPhase.TOOK_EFFECT, 2 * SECOND, evidence=evidence))
    [criterion] = evaluate_durability_criteria(log)
    assert criterion.observed.endswith("hit n1 only right after a restart")
    assert "node.data" not in criterion.advice
    log.faults.disks.power_cuts.append(("n1", PowerCutLosses(0, 0, 9, 0, [], has_recent_syncs=True)))
    assert not evaluate_durability_criteria(log)


@pytest.mark.parametrize("uptime_ns, is_tested", [(SECOND // 20, True), (SECOND, False)])
def test_cut_of_the_only_node_counts_only_if_it_had_time_to_sync(uptime_ns: int, *, is_tested: bool) -> None:
    log = create_empty_run_log(Plan(nodes=1, faults=("power",)), (POWER_CUT,))
    add_restart(log, "disk", Effect.POWER_CUT)
    for fault, phase, at_ns, losses in (
        ("disk-1", FaultPhase.HEALED, SECOND, PowerCutLosses(0, 0, 9, 0, [], has_recent_syncs=True)),
        (POWER_CUT.id, FaultPhase.TOOK_EFFECT, SECOND + uptime_ns, PowerCutLosses(0, 0, 0, 0, [])),
    ):
        log.faults.disks.power_cuts.append(("n1", losses))
        evidence = {"lost": {"n1": msgspec.to_builtins(losses)}}
        log.faults.steps.append(FaultProgress(fault, phase, at_ns, evidence=evidence))
    assert (not evaluate_durability_criteria(log)) == is_tested


def test_pass_without_a_promise_of_durability_says_what_the_cuts_met() -> None:
    log = create_empty_run_log(Plan(nodes=1, faults=("power",)), ())
    log.expected.survives_power_cuts = False
    assert not list_caveats(log, {})
    log.faults.disks.power_cuts.append(("n1", PowerCutLosses(0, 0, 7, 0, [], has_recent_syncs=True)))
    unexcused, untested = list_caveats(log, {})
    assert unexcused.startswith("despite survives_power_cuts")
    assert untested.startswith("not tested: the loss of unsynced data")
    log.faults.disks.power_cuts.append(("n1", PowerCutLosses(1, 1, 7, 0, ["log"], has_recent_syncs=True)))
    assert list_caveats(log, {}) == [unexcused]


@pytest.mark.parametrize(
    "check, node, seconds, note_count",
    [(Check.EXIT, "n1", 3, 1), (Check.EXIT, "n1", 1, 0), (Check.EXIT, "n2", 3, 0), (Check.HISTORY, "n2", 3, 1)],
)
def test_harsh_cut_is_noted_only_if_it_can_matter(check: Check, node: str, seconds: int, note_count: int) -> None:
    log = create_empty_run_log(Plan(nodes=3, faults=("power",)), (POWER_CUT,))
    losses = PowerCutLosses(1, 1, 0, 1, ["meta"], safeguards={"meta": Ext4Safeguard.REPLACED})
    log.faults.disks.power_cuts.append(("n1", losses))
    log.faults.steps += [
        FaultProgress(POWER_CUT.id, FaultPhase.INSTALLED, 2 * SECOND, {"nodes": ["n1"]}),
        FaultProgress(
            POWER_CUT.id, FaultPhase.TOOK_EFFECT, 2 * SECOND, {}, {"lost": {"n1": msgspec.to_builtins(losses)}}
        ),
    ]
    violation = Finding(Outcome.VIOLATION, check, node=node, at_ns=seconds * SECOND)
    assert len(make_notes_about_disk_model(log, [violation])) == note_count


def test_numbered_mixed_files_are_named_by_their_pattern() -> None:
    log = create_empty_run_log(Plan(nodes=1, faults=("power",)), ())
    log.faults.disks.power_cuts.append(
        ("n1", PowerCutLosses(0, 0, 7, 0, [], mixed_paths=["wal/0a1.seg", "wal/0b2.seg"]))
    )
    assert "opens wal/*.seg with" in list_caveats(log, {})[0]
