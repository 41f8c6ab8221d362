"""Prints as JSON how Splitbrain treats the named types of `descriptor_fault.py`. The catalog must have them."""

import json
import sys
import tempfile
from pathlib import Path

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.conditions import Condition, ConditionKind
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.faults.catalog import can_faults_overlap, explain_fault
from splitbrain.harness.search.allowed_faults import allowed_variants_by_fault_type, list_avoided_fault_types
from splitbrain.harness.search.fault_conditions import can_give
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.util.errors import UsageError
from tests.support.harness.scripted_run import STACK, ScriptedRun


def judge_panic(fault_type, message):
    with tempfile.TemporaryDirectory() as folder:
        run = ScriptedRun(Path(folder))
        run.add_fault(fault_type, "n1", 3, 5, "brief")
        run.outputs["n1"].mark_exposure(f"{fault_type}-1")
        run.exit_node("n1", 4, f"panic: {message}{STACK}", crashed=True, exposed_to=[f"{fault_type}-1"])
        findings = run.analyze_findings()
    if not findings:
        return "explained" if run.analysis.excused_crashes else "unnoticed"
    return "unexplained" if findings[0].is_unexplained else findings[0].outcome


def find_refusal_of_simulator(name):
    try:
        simulate(generate_scenario(Plan(cluster="sim", faults=(name,), nodes=3, seed=1, seconds=10, rate=5)))
    except UsageError as error:
        return str(error)
    return None


def describe_treatment(fault_type):
    fatal = f"{fault_type}:fatal"
    avoids_pauses = Plan(faults=("chaos",), avoided=(Condition(ConditionKind.FAULT, "pause"),))
    faults = {fault.family: fault for fault in generate_scenario(Plan(faults=(fatal, "delay"), seed=1)).faults}

    def is_in_chaos(*exclusions):
        return fatal in allowed_variants_by_fault_type(Plan(faults=("chaos", *exclusions)))[fault_type]

    return {
        "is avoided with pauses": fault_type in list_avoided_fault_types(avoids_pauses),
        "fatal kind gives a kill": can_give(fatal, Condition(ConditionKind.FAULT, "kill")),
        "crash that quotes its error": judge_panic(fault_type, "open wal: too many open files"),
        "crash that quotes a full disk": judge_panic(fault_type, "write wal: no space left on device"),
        "fatal kind in the simulator": find_refusal_of_simulator(fatal),
        "other kind in the simulator": find_refusal_of_simulator(f"{fault_type}:brief"),
        "fatal kind in chaos": is_in_chaos(),
        "fatal kind in chaos without kills": is_in_chaos("-kill"),
        "fatal kind may overlap others": can_faults_overlap(faults[fault_type], faults["delay"]),
        "fatal kind's description": explain_fault(fault_type, "fatal"),
    }


if __name__ == "__main__":
    print(json.dumps([describe_treatment(name) for name in sys.argv[1:]]))
