"""Builds faults as reports load them from faults.jsonl. Times are in seconds."""

from pathlib import Path

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.recording.recorded_fault import FaultPhaseRecord, RecordedFault
from splitbrain.harness.migrations.fault_steps import restore_steps
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.reports.stored_run import StoredRun
from splitbrain.harness.util.units import SECOND
from tests.support.harness.black_box_run import isolation_of


def make_run(*faults):
    restore_steps(faults, ["n1", "n2", "n3"])
    return RunFiles(Path("no-folder"), StoredRun(plan=Plan(nodes=3)), [], [], list(faults), [], [], [])


def make_fault(family, resolved, *records, kind=None):
    """Each record is (phase, time, evidence). The fault's id is its type and its first time, such as `kill@2`."""
    records = sorted(records, key=lambda record: record[1])
    phases = [FaultPhaseRecord(phase, round(seconds * SECOND), evidence) for phase, seconds, evidence in records]
    return RecordedFault(f"{family}@{records[0][1]}", family, kind or family, kind or family, phases, resolved)


def step(seconds, **evidence):
    return FaultPhase.STEP, seconds, evidence


def node_fault(family, nodes, start, end, **evidence):
    records = (FaultPhase.INSTALLED, start, {}), (FaultPhase.TOOK_EFFECT, start, evidence), (FaultPhase.HEALED, end, {})
    return make_fault(family, {"nodes": nodes}, *records)


def power_cut(start, **lost_files):
    lost = {node: {"paths": paths} for node, paths in lost_files.items()}
    return node_fault("power", list(lost), start, start + 0.2, lost=lost)


def isolation(node, start, end, kind="isolate-leader"):
    records = (FaultPhase.INSTALLED, start, {}), (FaultPhase.HEALED, end, {})
    return make_fault("partition", isolation_of(node), *records, kind=kind)


def crash(victim, seconds, *, lost, kills=()):
    """Returns a power cut at a crash point, with further kills given as (node, time). Each lasts half a second."""
    records = [(FaultPhase.TOOK_EFFECT, seconds + 0.1, {"point": "sync log", "lost": {"paths": lost}})]
    for node, start in (*kills, (victim, seconds)):
        records += [step(start, action="killed", nodes=[node]), step(start + 0.5, action="started", nodes=[node])]
    parameters = {"phase": "restart", "method": "power cut before", "point": "sync log"}
    return make_fault("crash", {"nodes": [victim], "parameters": parameters}, *records, kind="power")
