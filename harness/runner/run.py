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
from splitbrain.harness.adapters.catalog import OWN, Adapter, make_ready
from splitbrain.harness.analysis.analyze import judge
from splitbrain.harness.analysis.pass_criteria import warnings
from splitbrain.harness.analysis.run_log import new_log
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.config.plan import Plan, checked, command_of, fit
from splitbrain.harness.disk.crash_coverage import CoverageRecord, summarize
from splitbrain.harness.driver.recorder import read_back
from splitbrain.harness.driver.scenario import Scenario, conditions_of, scenario_of
from splitbrain.harness.run_dir import RunFolder
from splitbrain.harness.runner.other_revision import answer, is_elsewhere, must_fit
from splitbrain.harness.runner.results import RunResult, write_results
from splitbrain.harness.runner.setup import check_adapter, drive_scenario
from splitbrain.harness.search import memory_file
from splitbrain.harness.search.coverage import summarize_search
from splitbrain.harness.search.kinds import is_search
from splitbrain.harness.search.memory import RunRecord, SearchMemory
from splitbrain.harness.search.run_record import record_run
from splitbrain.harness.sim.env.config import Conditions
from splitbrain.harness.util.progress import Watcher
from splitbrain.harness.util.text import counted

Draw = bool | Literal["unless-pass"]
"""Whether a run gets a report, which takes seconds to draw."""


def run(
    plan: Plan,
    progress: Watcher,
    argv: list[str] | None = None,
    command: str = "",
    *,
    draw: Draw = True,
    remember: bool = True,
) -> RunResult:
    """Makes one run and judges it; everything is kept in its folder. `command` makes it again, if the plan's own would not do.

    Without `remember`, chaos on real nodes depends on the seed alone, and later runs do not know what it has tried.

    Raises:
        UsageError: the plan makes no sense, or its build does not exist.
        StoreError: results cannot be written.
        ClusterError: this machine cannot run such a cluster. One that fails later makes the outcome `infrastructure`.
    """
    plan = checked(plan)
    if plan.cluster == "sim" and is_elsewhere(plan.build):
        must_fit(plan.build)
        told = answer(plan.build, shlex.split(command_of(plan))[1:])
        return msgspec.structs.replace(msgspec.convert(told, RunResult), command=command or command_of(plan))
    adapter = None
    if plan.system != OWN:
        adapter = _adapter(plan, conditions_of(plan), progress, is_new_run=True)
        plan = fit(plan, adapter.offer, progress.say)
    memory = memory_file.load(plan) if remember and is_search(plan) else None
    scenario = scenario_of(plan, memory)
    for sentence in warnings(plan, scenario.faults):
        progress.say(sentence)
    return run_scenario(scenario, progress, argv, command, adapter, draw=draw, memory=memory)


def run_scenario(
    scenario: Scenario,
    progress: Watcher,
    argv: list[str] | None = None,
    command: str = "",
    adapter: Adapter | None = None,
    *,
    draw: Draw = True,
    memory: SearchMemory | None = None,
) -> RunResult:
    """Like `run`, for a scenario that is drawn already. With `memory`, the run continues that search."""
    plan = scenario.plan
    adapter = (adapter or _adapter(plan, scenario.conditions, progress)).told(workloads=list(plan.workloads))
    log = new_log(plan, scenario.faults, scenario.periods)
    facts = {**_facts(scenario, adapter, argv), "command": command or command_of(plan)}
    facts["trial"] = check_adapter(adapter, log, progress)
    folder = RunFolder(Path(plan.out), plan.name, f"{plan.cluster}-{plan.tested.replace(' ', '-')}-{plan.seed}")
    nodes = counted(plan.nodes, "node")
    progress.say(f"seed {plan.seed}, build {plan.tested}, {nodes} on {plan.cluster}; results in {folder.path}")
    if plan.varied_options:
        progress.say(f"varied settings: {' '.join(plan.varied_options)}")
    folder.write("schedule.json", scenario.faults)
    folder.write("run.json", {**facts, "phase": "started"})
    crash_points = CoverageRecord()
    if not log.findings:
        crash_points = drive_scenario(scenario, adapter, folder, log, progress, memory)
    folder.write("run.json", {**facts, "phase": "ran"})
    read_back(folder, log)
    judgement = judge(log, progress.say)
    coverage = None
    if memory is not None and log.progress:
        record = record_run(log, judgement, _fingerprint(facts))
        memory = _remember(plan, record, memory, folder, progress)
        coverage = summarize_search(plan, memory, record, log.unavailable)
        crash_points = memory.crash_points  # without this run's crashes, unless it reached the final checks
    log.crash_points = summarize(crash_points, log.crash_visits)
    if draw == "unless-pass":
        draw = judgement.outcome != "pass"
    return write_results(scenario, folder, facts, log, judgement, progress, draw=draw, coverage=coverage)


def _fingerprint(facts: dict[str, Any]) -> str:
    """Returns text that changes with the adapter's code, the store's version and the digest of its build."""
    system = facts["system"]
    return " ".join([system["digest"], system["version"], str(facts["build"].get("digest", ""))]).strip()


def _remember(
    plan: Plan, record: RunRecord, memory: SearchMemory, folder: RunFolder, progress: Watcher
) -> SearchMemory:
    """Saves the run in the memory of the search, and returns that. If saving fails, the outcome is still valid."""
    try:
        folder.write(memory_file.RUN_RECORD_FILE, record)
        return memory_file.add_run(plan, record)
    except (OSError, ClusterError) as error:
        progress.say(f"later runs will not know what this run has tried: {error}")
        memory.add(record)
        return memory


def _adapter(plan: Plan, conditions: Conditions, progress: Watcher, *, is_new_run: bool = False) -> Adapter:
    """Returns the plan's adapter with its builds prepared. A new run may choose the adapter's varied settings."""
    settings = {
        "cluster": plan.cluster,
        "seed": plan.seed,
        "node_count": plan.nodes,
        "limits": msgspec.to_builtins(conditions.limits),
    }
    varied_options = None if is_new_run and plan.varies_settings else plan.varied_options
    adapter = make_ready(plan.system, plan.build, settings, progress.say, plan.options, varied_options)
    if not plan.other_build:
        return adapter
    other = make_ready(plan.system, plan.other_build, settings, progress.say, plan.options, varied_options)
    return msgspec.structs.replace(adapter, other=other)


def _facts(scenario: Scenario, adapter: Adapter, argv: list[str] | None) -> dict[str, Any]:
    """What `run.json` has from the start."""
    plan = scenario.plan
    return {
        "version": 1,
        "argv": argv or [],
        "plan": plan,
        "seed": plan.seed,
        "strategy": scenario.strategy,
        "build": {"name": plan.tested, **adapter.facts},
        **({"other_build": {"name": plan.other_build, **adapter.other.facts}} if adapter.other else {}),
        "system": adapter.describe(),
        "cluster": plan.cluster,
        "workload": plan.workloads,
        "faults": plan.faults,
        "host": {"python": platform.python_version(), "system": platform.platform(), "machine": platform.machine()},
        **({"simulator": simulator_digest()} if plan.cluster == "sim" else {}),
    }
