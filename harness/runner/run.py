"""Performs one run from its spec to its results. This module shows the steps in order, and delegates each of them.

    run_plan       what the user asked for -> what the store allows -> what the search chose -> plan -> scenario
    run_scenario   scenario -> drive the cluster -> RunLog -> analyze -> RunAnalysis -> result files and report

Data flows in one direction. The scenario keeps the planned faults; the `RunLog` owns the schedule that is adapted while
the cluster runs.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Literal

import msgspec

from splitbrain.checker import rules
from splitbrain.harness.adapters.catalog import PreparedAdapter
from splitbrain.harness.analysis.analyze import analyze_run
from splitbrain.harness.analysis.run_option_warnings import iter_run_option_warnings
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters.output_masking import mask_if_killed, postpone_masking
from splitbrain.harness.config.load_variation import describe_varied_load
from splitbrain.harness.config.plan import Plan, SearchChoices, Steering, hide_plan_secrets, make_plan
from splitbrain.harness.config.plan_resolution import resolve_spec
from splitbrain.harness.config.plan_validation import require_consent
from splitbrain.harness.config.rerun_command import format_run_command, format_search_options
from splitbrain.harness.config.spec import RunSpec
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.diagnosis.observation import collect_signatures
from splitbrain.harness.disk.crash_point_coverage import CoverageRecord, count_crashes_per_crash_point
from splitbrain.harness.driver.scenario import Scenario, generate_scenario, unroll_rounds
from splitbrain.harness.faults.compound import sick_leader_scenarios
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.process.fork_server_client import FORK_SERVER
from splitbrain.harness.record.node_logs import record_log_rules
from splitbrain.harness.record.run_log import RunLog, create_empty_run_log
from splitbrain.harness.reports.stored_run import convert_run_json
from splitbrain.harness.run_dir import RunFolder
from splitbrain.harness.runner.cluster_lifecycle import check_adapter, run_scenario_on_cluster
from splitbrain.harness.runner.observer import observe_run
from splitbrain.harness.runner.result_files import write_results
from splitbrain.harness.runner.result_masking import mask_analysis
from splitbrain.harness.runner.revision_simulator import (
    needs_subprocess_for_git_revision,
    run_plan_with_git_revision,
)
from splitbrain.harness.runner.run_log_file import RUN_LOG_FILE, load_history_into_run_log, write_run_log
from splitbrain.harness.runner.run_metadata import collect_run_metadata, fingerprint_tested_store
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.runner.store_setup import prepare_plan_adapter, set_up_store
from splitbrain.harness.search import history_file
from splitbrain.harness.search.allowed_faults import should_track_faults_across_runs
from splitbrain.harness.search.avoidance import apply_steered_settings, choose_steering, list_avoided
from splitbrain.harness.search.basics import is_absence, list_all_basics
from splitbrain.harness.search.fault_coverage import SearchCoverage, summarize_fault_coverage
from splitbrain.harness.search.history import SearchHistory, SearchRunRecord
from splitbrain.harness.search.known_outages import list_known_outages, list_standstill_errors
from splitbrain.harness.search.load_planner import choose_load_variation
from splitbrain.harness.search.needed_crashes import describe_spared_crashes
from splitbrain.harness.search.run_record import summarize_faults_tried_in_run
from splitbrain.harness.topology import generate_node_names
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import ProgressReporter, SilentProgress
from splitbrain.harness.util.signals import defer_interrupts
from splitbrain.harness.util.text import format_count, join_with_and
from splitbrain.workloads.request_kinds import select_request_kinds

ReportPolicy = bool | Literal["unless-pass"]
"""Says whether a run gets an HTML report, which takes seconds to generate."""


@FORK_SERVER.keep_alive()  # from the loading of the adapter to the last daemon
def run_plan(
    spec: RunSpec,
    progress: ProgressReporter,
    argv: list[str] | None = None,
    command: str = "",
    *,
    report: ReportPolicy = True,
    use_search_memory: bool = True,
    earlier_results: Sequence[RunResult] = (),
    known: Sequence[Failure] = (),
    expected: Collection[str] = (),
    standstill_errors: Collection[str] = (),
    opens_night: bool = False,
    opens_search: bool = False,
    stops_at_anomaly: bool = False,
) -> RunResult:
    """Plans, performs and analyzes one run, and stores everything in a new run folder.

    `command` is recorded as the command that repeats the run. By default it is derived from the plan.

    With `use_search_memory`, `--faults chaos` on real nodes prefers the faults that earlier runs have tried least,
    mostly avoids the failures that are `known` or keep coming back, and records its own faults for later runs. Without
    it, the faults depend only on the seed. `earlier_results` are those of the same series. A campaign instead passes
    its violations so far (`expected`), its known waits, and whether the run is its configuration's first.
    That run, and the one that `opens_search`, begin with the basics.
    With `stops_at_anomaly`, a run of chaos on real nodes ends at its first anomaly, unless that may be `known`.

    Raises:
        UsageError: The spec is invalid, or its build does not exist.
        ResultsWriteError: The results cannot be written.
        ClusterError: This machine cannot run this kind of cluster. If the cluster fails once the run has begun, the run
            gets the outcome `infrastructure` instead.
    """
    spec = resolve_spec(spec)
    if needs_subprocess_for_git_revision(spec):
        return run_plan_with_git_revision(make_plan(spec), command)

    adapter, fit = set_up_store(spec, progress, is_repeated=bool(earlier_results))
    allowed = make_plan(spec, fit)
    search_history, steering = None, Steering()
    if use_search_memory and should_track_faults_across_runs(allowed):
        search_history = _load_search_history(allowed, progress)
    opened_basics = list_all_basics() if (opens_night or opens_search) and allowed.varies_settings else {}
    if search_history and allowed.varies_settings:
        search_history.due_basics |= opened_basics
        steering = choose_steering(allowed, search_history, known, adapter.capabilities.varied, opens_night=opens_night)
    if steering.settings:  # What the store allows may depend on its settings.
        adapter, fit = set_up_store(spec, SilentProgress(), apply_steered_settings(fit.varied_options, steering))
    load = choose_load_variation(make_plan(spec, fit), search_history or SearchHistory(), steering)
    choices = SearchChoices(steering, load)
    plan = make_plan(spec, fit, choices)
    command = (command or format_run_command(plan)) + format_search_options(choices)
    scenario = _generate_scenario_and_warn(plan, search_history, progress)
    signatures = collect_signatures(observations := [result.observation for result in earlier_results])
    proven_marks = (failure.signature for failure in known if not failure.is_unexplained)
    return run_scenario(
        scenario,
        progress,
        argv,
        command,
        adapter,
        report=report,
        search_history=search_history,
        expected={*signatures, *expected, *proven_marks},
        is_hurried=rules.DIVERGED in signatures,  # The series fails, whatever this run's violation is called.
        standstill_errors=(*standstill_errors, *list_standstill_errors(observations, known)),
        stops_at_anomaly=stops_at_anomaly and plan.varies_settings and not any(map(is_absence, scenario.faults)),
        known=known,
        opened_basics=opened_basics,
    )


def _generate_scenario_and_warn(
    plan: Plan, search_history: SearchHistory | None, progress: ProgressReporter
) -> Scenario:
    scenario = generate_scenario(plan, search_history)
    for warning in iter_run_option_warnings(plan, scenario.faults):
        progress.print_message(warning)
    return scenario


def _load_search_history(plan: Plan, progress: ProgressReporter) -> SearchHistory:
    name = history_file.tried_fault_counts_path(plan).name
    for sentence in history_file.set_aside_damaged_histories(Path(plan.out), name):
        progress.print_message(sentence)
    return history_file.load_tried_fault_counts(plan)


def run_scenario(
    scenario: Scenario,
    progress: ProgressReporter,
    argv: list[str] | None = None,
    command: str = "",
    adapter: PreparedAdapter | None = None,
    *,
    report: ReportPolicy = True,
    search_history: SearchHistory | None = None,
    expected: Collection[str] = (),
    is_hurried: bool = False,
    standstill_errors: tuple[str, ...] = (),
    stops_at_anomaly: bool = False,
    known: Sequence[Failure] = (),
    opened_basics: Mapping[str, int] | None = None,
) -> RunResult:
    """Performs and analyzes one run like `run_plan`, but with a given scenario instead of a newly generated one.

    If `search_history` is given, this run is added to it.
    """
    require_consent(scenario.plan)
    scenario = unroll_rounds(scenario)
    if adapter is None:
        scenario, adapter = _prepare_stored_scenario(scenario, progress)
    plan = scenario.plan
    _require_same_nodes(plan, adapter)
    adapter = _select_requests(plan, adapter)
    log = _create_run_log(scenario, adapter, search_history, expected)
    log.expected.is_hurried, log.expected.standstill_errors = is_hurried, standstill_errors
    log.expected.stops_at_anomaly = stops_at_anomaly
    log.expected.marked_signatures = tuple(failure.signature for failure in known)
    metadata = collect_run_metadata(scenario, adapter, argv, command or format_run_command(plan))
    metadata["trial"] = check_adapter(adapter, log, progress)
    folder = _create_run_folder(plan, progress)
    folder.write_json("schedule.json", scenario.faults)
    folder.write_json("run.json", {**metadata, "phase": "started"})

    crash_points = CoverageRecord()
    has_adapter_passed_check = not (log.findings or log.nodes.startup_failure or log.machine.overrun)
    with mask_if_killed(folder.path), postpone_masking() as masked_data_files:
        if has_adapter_passed_check:
            crash_points = run_scenario_on_cluster(scenario, adapter, folder, log, progress, search_history)
        folder.write_json("run.json", {**metadata, "phase": "ran"})
        _store_run_log(folder, log)

        load_history_into_run_log(folder.path, log)
        analysis = analyze_run(log, progress.print_message)
        if analysis.outcome == Outcome.PASS:
            folder.delete_node_data()
    metadata["masking_caveats"] = mask_analysis(analysis, masked_data_files)
    if analysis.findings_of_checks(Check.INTERRUPTED):
        # The user pressed Ctrl-C during the analysis, so a violation may have gone unnoticed. Mark the run as
        # interrupted. Otherwise, later runs would count its faults as tested, and choose them less often.
        log.ending.interrupted = True

    stored = convert_run_json(msgspec.to_builtins(metadata), skips_damage=True)
    observation, suspect = observe_run(folder.path, log, analysis, stored)
    coverage = None
    if search_history is not None and (log.faults.steps or log.operations.completions):
        record = summarize_faults_tried_in_run(log, analysis, fingerprint_tested_store(metadata), suspect)
        record = msgspec.structs.replace(record, observation=observation, avoided=_describe_avoided(plan))
        record = msgspec.structs.replace(record, opened_basics=dict(opened_basics or {}))
        search_history, coverage = _add_run_to_search(log, record, search_history, folder, progress)
        crash_points = search_history.crash_points  # The results count the crashes of all runs.
    log.faults.crash_points = count_crashes_per_crash_point(crash_points, log.faults.crash_visits)
    if report == "unless-pass":
        report = analysis.outcome != Outcome.PASS
    return write_results(
        scenario, folder, metadata, log, analysis, progress, observation, with_report=report, coverage=coverage
    )


def _prepare_stored_scenario(scenario: Scenario, progress: ProgressReporter) -> tuple[Scenario, PreparedAdapter]:
    adapter = prepare_plan_adapter(scenario.plan, scenario.conditions, progress)
    # Only the adapter knows which values are secrets, and release 1.0 stored them all.
    return msgspec.structs.replace(scenario, plan=hide_plan_secrets(scenario.plan)), adapter


def _select_requests(plan: Plan, adapter: PreparedAdapter) -> PreparedAdapter:
    disabled_requests = select_request_kinds(plan.list_request_kinds(), plan.disabled_requests)
    # A stored run is replayed without the kinds that its adapter has gained since.
    disabled_requests += sorted(adapter.capabilities.request_kinds.keys() - set(plan.list_request_kinds()))
    return adapter.with_settings(workloads=list(plan.workloads), disabled_requests=disabled_requests)


def _store_run_log(folder: RunFolder, log: RunLog) -> None:
    try:
        with defer_interrupts():
            write_run_log(folder.path, log)
    except KeyboardInterrupt:
        log.ending.interrupted = True
    except Exception as error:  # noqa: BLE001 - this must not cost the verdict
        log.caveats.append(f"the run cannot be analyzed again, since {RUN_LOG_FILE} could not be written: {error}")


def _create_run_log(
    scenario: Scenario, adapter: PreparedAdapter, search_history: SearchHistory | None, expected: Collection[str]
) -> RunLog:
    log = create_empty_run_log(scenario.plan, scenario.faults, scenario.periods)
    log.recovery.declared_timeout_seconds = adapter.capabilities.recovery_timeout_seconds
    log.expected.replays_operations = scenario.operations is not None
    log.expected.survives_power_cuts = adapter.capabilities.survives_power_cuts
    log.expected.is_durable = adapter.capabilities.durable
    log.expected.survives_minority_loss = adapter.capabilities.survives_minority_loss
    log.expected.promised_moves = [
        move.name for move in sick_leader_scenarios.MOVES if getattr(adapter.capabilities, move.promise)
    ]
    log.caveats += adapter.capabilities.notes
    if spared := describe_spared_crashes(scenario.plan.spared_crashes):
        log.caveats.append(f"not tested, to get past earlier failures: {join_with_and(spared)}")
    record_log_rules(log, adapter.capabilities)
    log.expected.signatures = {*expected, scenario.signature} - {""}
    if search_history:
        log.expected.signatures |= collect_signatures(search_history.observations)
        # Without a known leader, nothing shows whether a node has the same part as in an earlier run.
        log.expected.served_absences = search_history.served_absences if scenario.plan.has_leader else []
        log.faults.earlier_places = search_history.places
        for kind in list_known_outages(scenario.plan, search_history):
            log.caveats.append(f"not tested: {kind}, under which an earlier run had an outage")
    return log


def _require_same_nodes(plan: Plan, adapter: PreparedAdapter) -> None:
    """Raises `UsageError` if the adapter's set of nodes has changed since the run was planned."""
    nodes = adapter.capabilities.describe_topology(generate_node_names(plan.nodes)).node_ids
    if nodes != plan.node_ids:
        raise UsageError(
            f"this run had the nodes {join_with_and(plan.node_ids)}, but {plan.system} now has {join_with_and(nodes)}"
        )


def _create_run_folder(plan: Plan, progress: ProgressReporter) -> RunFolder:
    """Creates the folder of a run, and prints the line that announces the run."""
    folder = RunFolder(Path(plan.out), plan.name, f"{plan.cluster}-{plan.target_name.replace(' ', '-')}-{plan.seed}")
    nodes = format_count(plan.nodes, "node")
    progress.print_message(
        f"seed {plan.seed}, build {plan.target_name}, {nodes} on {plan.cluster}; results in {folder.path}"
    )
    if plan.roles:
        progress.print_message(f"the nodes are {join_with_and(plan.node_ids)}")
    if plan.varied_options:
        progress.print_message(f"varied settings: {' '.join(plan.varied_options)}")
    if description := describe_varied_load(plan):
        progress.print_message(f"varied load: {description}")
    if plan.omitted_requests:
        progress.print_message(f"omitted requests: {', '.join(plan.omitted_requests)}")
    if avoided := _describe_avoided(plan):
        progress.print_message(f"avoided, to get past earlier failures: {', '.join(avoided)}")
    return folder


def _describe_avoided(plan: Plan) -> list[str]:
    return [condition.describe() for condition in list_avoided(plan)] + describe_spared_crashes(plan.spared_crashes)


def _add_run_to_search(
    log: RunLog,
    record: SearchRunRecord,
    search_history: SearchHistory,
    folder: RunFolder,
    progress: ProgressReporter,
) -> tuple[SearchHistory, SearchCoverage]:
    """Adds this run to the search history, a file that tells later runs which faults have been tried already.

    Returns the updated history, and a summary of how much has been tried. A failure to save the file is only printed,
    because it does not affect the outcome of this run.
    """
    try:
        folder.write_json(history_file.RUN_RECORD_FILE, record)
        search_history = history_file.add_run_to_tried_fault_counts(log.plan, record)
    except (OSError, ClusterError) as error:
        progress.print_message(f"later runs will not know what this run has tried: {error}")
        search_history.add_run(record)
    return search_history, summarize_fault_coverage(log.plan, search_history, record, log.faults.unsupported_types)
