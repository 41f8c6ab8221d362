"""One run on one page: plan, adapter, cluster with load and faults, judgement, results.

    drive(scenario, cluster) -> RunLog -> judge -> Judgement -> results, in sentences and pages

Data flows one way. No socket, process, verdict or sentence is made here.
"""

from __future__ import annotations

import platform
import shlex
from pathlib import Path
from typing import Any, Literal

import msgspec

from splitbrain.harness.adapters.builtin.builds import simulator_digest
from splitbrain.harness.adapters.catalog import BUILTIN, PreparedAdapter, prepare_adapter
from splitbrain.harness.analysis.analyze import analyze_run
from splitbrain.harness.analysis.pass_criteria import plan_warnings
from splitbrain.harness.analysis.run_log import create_run_log
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.config.plan import Plan, fit_plan_to_adapter, format_run_command, validate_plan
from splitbrain.harness.disk.crash_coverage import CoverageRecord, summarize_crash_points
from splitbrain.harness.driver.recorder import load_recorded_files
from splitbrain.harness.driver.scenario import Scenario, default_conditions, generate_scenario
from splitbrain.harness.run_dir import RunFolder
from splitbrain.harness.runner.cluster_lifecycle import check_adapter, drive_scenario
from splitbrain.harness.runner.other_revision import (
    is_other_revision,
    require_compatible_revision,
    run_json_command_in_revision,
)
from splitbrain.harness.runner.run_result import RunResult, write_results
from splitbrain.harness.search import memory_file
from splitbrain.harness.search.coverage import summarize_search
from splitbrain.harness.search.fault_kinds import uses_search_memory
from splitbrain.harness.search.memory import SearchMemory, SearchRunRecord
from splitbrain.harness.search.run_record import build_search_run_record
from splitbrain.harness.sim.env.config import Conditions
from splitbrain.harness.util.progress import ProgressReporter
from splitbrain.harness.util.text import format_count

ReportPolicy = bool | Literal["unless-pass"]
"""Whether a run gets a report, which takes seconds to draw."""


def run_plan(
    plan: Plan,
    progress: ProgressReporter,
    argv: list[str] | None = None,
    command: str = "",
    *,
    report: ReportPolicy = True,
    use_search_memory: bool = True,
) -> RunResult:
    """Makes one run and judges it; everything is kept in its folder. `command` makes it again, if the plan's own would not do.

    Without `remember`, chaos on real nodes depends on the seed alone, and later runs do not know what it has tried.

    Raises:
        UsageError: the plan makes no sense, or its build does not exist.
        StoreError: results cannot be written.
        ClusterError: this machine cannot run such a cluster. One that fails later makes the outcome `infrastructure`.
    """
    plan = validate_plan(plan)
    if plan.cluster == "sim" and is_other_revision(plan.build):
        require_compatible_revision(plan.build)
        told = run_json_command_in_revision(plan.build, shlex.split(format_run_command(plan))[1:])
        return msgspec.structs.replace(msgspec.convert(told, RunResult), command=command or format_run_command(plan))
    adapter = None
    if plan.system != BUILTIN:
        adapter = _adapter(plan, default_conditions(plan), progress, is_new_run=True)
        plan = fit_plan_to_adapter(plan, adapter.capabilities, progress.print_message)
    memory = memory_file.load_memory(plan) if use_search_memory and uses_search_memory(plan) else None
    scenario = generate_scenario(plan, memory)
    for sentence in plan_warnings(plan, scenario.faults):
        progress.print_message(sentence)
    return run_scenario(scenario, progress, argv, command, adapter, report=report, memory=memory)


def run_scenario(
    scenario: Scenario,
    progress: ProgressReporter,
    argv: list[str] | None = None,
    command: str = "",
    adapter: PreparedAdapter | None = None,
    *,
    report: ReportPolicy = True,
    memory: SearchMemory | None = None,
) -> RunResult:
    """Like `run`, for a scenario that is drawn already. With `memory`, the run continues that search."""
    plan = scenario.plan
    adapter = (adapter or _adapter(plan, scenario.conditions, progress)).with_settings(workloads=list(plan.workloads))
    log = create_run_log(plan, scenario.faults, scenario.periods)
    facts = {**_facts(scenario, adapter, argv), "command": command or format_run_command(plan)}
    facts["trial"] = check_adapter(adapter, log, progress)
    folder = RunFolder(Path(plan.out), plan.name, f"{plan.cluster}-{plan.target_name.replace(' ', '-')}-{plan.seed}")
    nodes = format_count(plan.nodes, "node")
    progress.print_message(
        f"seed {plan.seed}, build {plan.target_name}, {nodes} on {plan.cluster}; results in {folder.path}"
    )
    if plan.varied_options:
        progress.print_message(f"varied settings: {' '.join(plan.varied_options)}")
    folder.write_json("schedule.json", scenario.faults)
    folder.write_json("run.json", {**facts, "phase": "started"})
    crash_points = CoverageRecord()
    if not log.findings:
        crash_points = drive_scenario(scenario, adapter, folder, log, progress, memory)
    folder.write_json("run.json", {**facts, "phase": "ran"})
    load_recorded_files(folder, log)
    judgement = analyze_run(log, progress.print_message)
    coverage = None
    if memory is not None and log.fault_steps:
        record = build_search_run_record(log, judgement, _fingerprint(facts))
        memory = _remember(plan, record, memory, folder, progress)
        coverage = summarize_search(plan, memory, record, log.unsupported_fault_types)
        crash_points = memory.crash_points  # without this run's crashes, unless it reached the final checks
    log.crash_points = summarize_crash_points(crash_points, log.crash_visits)
    if report == "unless-pass":
        report = judgement.outcome != "pass"
    return write_results(scenario, folder, facts, log, judgement, progress, draw=report, coverage=coverage)


def _fingerprint(facts: dict[str, Any]) -> str:
    """Returns text that changes with the adapter's code, the store's version and the digest of its build."""
    system = facts["system"]
    return " ".join([system["digest"], system["version"], str(facts["build"].get("digest", ""))]).strip()


def _remember(
    plan: Plan, record: SearchRunRecord, memory: SearchMemory, folder: RunFolder, progress: ProgressReporter
) -> SearchMemory:
    """Saves the run in the memory of the search, and returns that. If saving fails, the outcome is still valid."""
    try:
        folder.write_json(memory_file.RUN_RECORD_FILE, record)
        return memory_file.add_run_to_memory(plan, record)
    except (OSError, ClusterError) as error:
        progress.print_message(f"later runs will not know what this run has tried: {error}")
        memory.add_run(record)
        return memory


def _adapter(
    plan: Plan, conditions: Conditions, progress: ProgressReporter, *, is_new_run: bool = False
) -> PreparedAdapter:
    """Returns the plan's adapter with its builds prepared. A new run may choose the adapter's varied settings."""
    settings = {
        "cluster": plan.cluster,
        "seed": plan.seed,
        "node_count": plan.nodes,
        "limits": msgspec.to_builtins(conditions.limits),
    }
    varied_options = None if is_new_run and plan.varies_settings else plan.varied_options
    adapter = prepare_adapter(plan.system, plan.build, settings, progress.print_message, plan.options, varied_options)
    if not plan.other_build:
        return adapter
    other = prepare_adapter(
        plan.system, plan.other_build, settings, progress.print_message, plan.options, varied_options
    )
    return msgspec.structs.replace(adapter, other_build=other)


def _facts(scenario: Scenario, adapter: PreparedAdapter, argv: list[str] | None) -> dict[str, Any]:
    """What `run.json` has from the start."""
    plan = scenario.plan
    return {
        "version": 1,
        "argv": argv or [],
        "plan": plan,
        "seed": plan.seed,
        "strategy": scenario.strategy,
        "build": {"name": plan.target_name, **adapter.metadata},
        **({"other_build": {"name": plan.other_build, **adapter.other_build.metadata}} if adapter.other_build else {}),
        "system": adapter.describe_system(),
        "cluster": plan.cluster,
        "workload": plan.workloads,
        "faults": plan.faults,
        "host": {"python": platform.python_version(), "system": platform.platform(), "machine": platform.machine()},
        **({"simulator": simulator_digest()} if plan.cluster == "sim" else {}),
    }
