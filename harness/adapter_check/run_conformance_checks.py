"""Runs the adapter check, which tests on real nodes that an adapter reports correctly what the store does.

A step that finds a problem is repeated on a new cluster. The problem is reported only if it occurs again. If it does
not, the later steps are repeated too, because they skipped the method that had the problem.
"""

from __future__ import annotations

import re
import shutil
import tempfile
import time
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from contextlib import suppress
from difflib import get_close_matches
from functools import partial
from pathlib import Path
from threading import Event
from typing import Any, Protocol

import msgspec

from splitbrain.harness.adapter_check import (
    lost_response_checks,
    maintenance_checks,
    outage_checks,
    register_and_list_checks,
    watch_checks,
)
from splitbrain.harness.adapter_check.cluster_test_fixture import (
    CLIENTS_PER_NODE,
    CheckFixture,
    NodeCrashedError,
    NoResponseError,
)
from splitbrain.harness.adapter_check.count_applied_updates import find_write_that_works_on_empty_key
from splitbrain.harness.adapter_check.findings import AdapterFinding, FindingCollector
from splitbrain.harness.adapter_check.operation_result_checks import (
    check_operation_results,
    list_supported_operation_sequences,
)
from splitbrain.harness.adapters.catalog import PreparedAdapter
from splitbrain.harness.cache_directory import cache_folder
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters.node_startup import NodeNotServingError
from splitbrain.harness.clusters.real_cluster import RealCluster
from splitbrain.harness.process.clean_up_orphan_processes import temp_folder_prefix
from splitbrain.harness.topology import generate_node_names
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.signals import defer_interrupts
from splitbrain.harness.util.text import format_count
from splitbrain.workloads.catalog import WORKLOADS

# `splitbrain try`, which only checks an adapter, starts this many nodes. When the same check runs automatically before
# a test run, it starts as many nodes as that run will.
DEFAULT_NODE_COUNT = 3
# If an operation in a check step fails, the step is tried at least this many times. A single failure proves little,
# because on a busy machine the store may be electing a new leader.
MIN_STEP_ATTEMPTS = 3
FIRST_ELECTION_SECONDS = 10.0
STEP_RETRY_INTERVAL_SECONDS = 0.3
# A problem is reported only if it occurs in two rounds, because a correct adapter may fail once on a busy machine.
# Six rounds suffice to dismiss two such failures, and then to find and confirm a problem that they had hidden.
MAX_ROUNDS = 6
MAX_SAVED_FILE_BYTES = 1 << 20
# No response of a store can cause these errors, so they are always bugs in the adapter.
ADAPTER_BUG_ERRORS = re.compile(
    "(Attribute|Import|ModuleNotFound|Name|NotImplemented|UnboundLocal)Error"
    "|.* (did not look at|took) an answer with status"
)

CheckFunction = Callable[[CheckFixture, FindingCollector], None]


class ClusterOpener(Protocol):
    """A function that starts a cluster of real nodes. On failure, it cleans up and raises `ClusterError`."""

    def __call__(
        self,
        *,
        node_ids: tuple[str, ...],
        adapter: PreparedAdapter,
        folder: Path,
        workers: int,
        say: Callable[[str], None],
        families: Collection[str] = (),
    ) -> RealCluster: ...


class CheckStep(msgspec.Struct, frozen=True):
    """One step of the adapter check, and the conditions under which it runs, such as the adapter methods it needs."""

    description: str
    check: CheckFunction
    required_methods: tuple[str, ...] = ()
    needs_network_control: bool = False
    applies_to: Callable[[CheckFixture], object] = lambda _fixture: True
    """Returns a true value if the adapter has something for this step to check."""
    is_disruptive: bool = False
    """Whether the step kills or partitions nodes. Such steps run on a second cluster, in parallel with the others."""
    min_nodes: int = 1


def _has_registers_or_lists(fixture: CheckFixture) -> bool:
    return bool(fixture.read_update_pairs)


STEPS = (
    CheckStep("writing and reading values", register_and_list_checks.check_registers, ("write", "read")),
    CheckStep("comparing and setting values", register_and_list_checks.check_compare_and_set, ("cas", "write", "read")),
    CheckStep("appending to lists", register_and_list_checks.check_lists, ("append", "elements")),
    CheckStep("watching changes", watch_checks.check_watches, ("write", "delete", "watch_changes")),
    CheckStep("trying all other operations", check_operation_results, applies_to=list_supported_operation_sequences),
    CheckStep(
        "reading what other clients write",
        register_and_list_checks.check_reads_are_fresh,
        applies_to=_has_registers_or_lists,
    ),
    CheckStep(
        "tracing which nodes clients contact",
        register_and_list_checks.check_clients_use_all_nodes,
        needs_network_control=True,
        applies_to=find_write_that_works_on_empty_key,
    ),
    CheckStep(
        "sending requests of several clients at once",
        register_and_list_checks.check_concurrent_clients,
        applies_to=_has_registers_or_lists,
    ),
    CheckStep(
        "delaying responses",
        lost_response_checks.check_late_responses,
        needs_network_control=True,
        applies_to=_has_registers_or_lists,
    ),
    CheckStep(
        "cutting clients off",
        lost_response_checks.check_isolated_clients,
        needs_network_control=True,
        applies_to=find_write_that_works_on_empty_key,
    ),
    CheckStep(
        "dropping responses",
        partial(lost_response_checks.check_lost_responses, reset_connections=False),
        needs_network_control=True,
        applies_to=find_write_that_works_on_empty_key,
    ),
    CheckStep(
        "resetting connections before their responses",
        partial(lost_response_checks.check_lost_responses, reset_connections=True),
        needs_network_control=True,
        applies_to=find_write_that_works_on_empty_key,
    ),
    CheckStep(
        "reading the local state of each node",
        maintenance_checks.check_local_state_has_written_keys,
        applies_to=lambda fixture: fixture.capabilities.has_local_state,
    ),
    CheckStep(
        "calling the maintenance actions",
        maintenance_checks.check_maintenance_actions,
        applies_to=lambda fixture: fixture.capabilities.maintenance,
    ),
    CheckStep("finding the leader", outage_checks.check_single_leader, ("is_leader",), is_disruptive=True),
    CheckStep(
        "cutting nodes off from each other",
        outage_checks.check_refusals_during_partition,
        needs_network_control=True,
        applies_to=find_write_that_works_on_empty_key,
        is_disruptive=True,
        min_nodes=2,
    ),
    CheckStep("killing all nodes", outage_checks.check_restart_of_all_nodes, is_disruptive=True),
)


class AdapterCheckResult(msgspec.Struct, frozen=True):
    """The result of the adapter check, as the cache stores it and `try --json` prints it."""

    findings: list[AdapterFinding]
    """The problems that only the adapter can have caused."""
    notes: list[str]
    steps_run: list[str] = msgspec.field(name="tried")
    command: list[str]
    """The command line that starts a node, or [] if it is not known."""
    seconds: float
    warnings: list[AdapterFinding] = []
    """The problems that either the adapter or the store has caused."""
    log_folder: str = msgspec.field(default="", name="logs")
    """The folder with the logs of nodes and clients, or "" if there are no findings and no warnings."""
    failover_seconds: float = msgspec.field(default=0.0, name="failover")
    """The time that the store took to replace a killed leader, or 0 if that was not measured."""
    nodes: int = DEFAULT_NODE_COUNT
    settings: tuple[str, ...] = ()
    """NAME=VALUE for each `--set` option."""
    is_complete: bool = True
    """False if the check could not run all steps, because the store crashed, was silent or kept failing in new ways."""

    @property
    def metadata(self) -> dict[str, Any]:
        """A summary of the adapter check, to be saved in the run's metadata file (run.json)."""
        return {
            "checks": len(self.steps_run),
            "notes": self.notes,
            "warnings": [warning.message for warning in self.warnings],
            "seconds": self.seconds,
            "nodes": self.nodes,
            "settings": self.settings,
        }


class ClusterCheckResult(msgspec.Struct):
    """The result of testing an adapter on one cluster: the problems found, and the tests to rerun to confirm them."""

    collector: FindingCollector
    steps_run: list[str] = []
    steps_to_repeat: list[CheckStep] = []
    """The steps that had a finding, and the steps that were not reached."""
    partly_run_steps: list[CheckStep] = []
    """The other steps that ran after a finding. They may have skipped the method that had the finding."""
    command: list[str] = []
    is_complete: bool = False


class StepGroupResult(msgspec.Struct):
    """The result of running a group of steps in rounds, each round on a new cluster."""

    rounds: list[ClusterCheckResult] = []
    confirmed: dict[str, AdapterFinding] = {}
    """The findings that occurred in two rounds, by the name of their method."""
    dismissed: dict[str, AdapterFinding] = {}
    """The findings that did not occur again when their steps were repeated, by the name of their method."""
    notes: list[str] = []
    is_complete: bool = True


RoundRunner = Callable[[Sequence[CheckStep], Collection[AdapterFinding], Path], ClusterCheckResult]
"""Runs steps on a new cluster in a folder. The steps skip the methods of the given findings."""


def run_adapter_check(
    adapter: PreparedAdapter,
    open_cluster: ClusterOpener,
    print_message: Callable[[str], None],
    steps: Sequence[CheckStep] = STEPS,
    node_count: int = DEFAULT_NODE_COUNT,
) -> AdapterCheckResult:
    """Tests an adapter on real nodes, and returns the problems found. Raises `ClusterError` if the nodes do not start.

    A correct adapter may fail once on a busy machine. So a test that fails is repeated, and counts only if it fails
    again.
    """
    started_at = time.monotonic()
    topology = adapter.capabilities.describe_topology(generate_node_names(node_count))
    node_count, worker_count = len(topology.node_ids), CLIENTS_PER_NODE * len(topology.client_nodes)
    print_message(f"checking the adapter {adapter.name}: starting {format_count(node_count, 'node')}")
    start_cluster = partial(open_cluster, node_ids=topology.node_ids, workers=worker_count, say=print_message)
    steps = [step for step in steps if node_count >= step.min_nodes]
    cancelled = Event()
    run_round = partial(_run_on_new_cluster, adapter, start_cluster, print_message, cancelled)
    with tempfile.TemporaryDirectory(prefix=temp_folder_prefix()) as folder:
        groups = _run_step_groups(run_round, print_message, steps, Path(folder), cancelled)
        all_results = [result for group in groups for result in group.rounds]
        has_any_finding = any(result.collector.findings for result in all_results)
        log_folder = _save_logs(Path(folder), adapter) if has_any_finding else ""
    # If a method failed in both groups, keep the finding of the first group, whose nodes suffered no faults.
    confirmed = {method: finding for group in reversed(groups) for method, finding in group.confirmed.items()}
    dismissed = {method: finding for group in reversed(groups) for method, finding in group.dismissed.items()}
    notes = [note for result in all_results for note in result.collector.notes]
    notes += [note for group in groups for note in group.notes]
    for method in sorted(dismissed.keys() - confirmed.keys()):
        notes.append(f"this happened once, and not again: {dismissed[method].message}. See {log_folder}")
    steps_run = {description for result in all_results for description in result.steps_run}
    return AdapterCheckResult(
        findings=[finding for finding in confirmed.values() if not finding.store_explanation],
        notes=list(dict.fromkeys(notes)),
        steps_run=[step.description for step in steps if step.description in steps_run],
        command=next(filter(None, (result.command for result in all_results)), []),
        seconds=round(time.monotonic() - started_at, 1),
        warnings=[finding for finding in confirmed.values() if finding.store_explanation],
        log_folder=log_folder if confirmed else "",
        failover_seconds=next(filter(None, (result.collector.failover_seconds for result in all_results)), 0.0),
        nodes=node_count,
        settings=adapter.choice.options,
        is_complete=all(group.is_complete for group in groups),
    )


def _run_step_groups(
    run_round: RoundRunner,
    print_message: Callable[[str], None],
    steps: Sequence[CheckStep],
    folder: Path,
    cancelled: Event,
) -> list[StepGroupResult]:
    """Runs two groups of steps in parallel: the steps that leave the nodes alone, and those that disrupt them."""
    gentle_steps = [step for step in steps if not step.is_disruptive]
    disruptive_steps = [step for step in steps if step.is_disruptive]
    groups = [group for group in (gentle_steps, disruptive_steps) if group]
    with ThreadPoolExecutor(len(groups)) as pool:
        futures = [
            pool.submit(_run_until_confirmed, run_round, print_message, group, folder / str(index), cancelled)
            for index, group in enumerate(groups)
        ]
        try:
            if wait(futures, return_when=FIRST_EXCEPTION).not_done:
                cancelled.set()
            return [future.result() for future in futures]
        except BaseException:
            cancelled.set()
            with defer_interrupts():
                wait(futures)
            raise


def _run_until_confirmed(
    run_round: RoundRunner,
    print_message: Callable[[str], None],
    steps: Sequence[CheckStep],
    folder: Path,
    cancelled: Event,
) -> StepGroupResult:
    """Runs the steps, and repeats some of them until each finding is either confirmed or dismissed.

    A finding is suspected until it occurs again, or until a round has no new finding. It need not occur in consecutive
    rounds, because some mistakes, such as a shared socket, show up in a different method each time.
    """
    group = StepGroupResult()
    pending_steps = steps
    suspected: dict[str, AdapterFinding] = {}
    findings_to_skip: list[AdapterFinding] = []
    partly_run_steps: list[CheckStep] = []
    for round_number in range(MAX_ROUNDS):
        if round_number > 0:
            print_message(f"repeating the steps that {'failed' if suspected else 'may have skipped a method'}")
        result = run_round(pending_steps, findings_to_skip, folder / str(round_number))
        group.rounds.append(result)
        partly_run_steps += result.partly_run_steps
        has_new_finding = False
        for finding in result.collector.findings:
            if suspected.pop(finding.method, None):
                group.confirmed[finding.method] = finding
            elif finding.method not in group.confirmed:
                suspected[finding.method] = finding
                has_new_finding = True
        if has_new_finding:
            pending_steps = result.steps_to_repeat
        else:
            group.is_complete &= result.is_complete
            group.dismissed |= suspected
            # The steps after a dismissed finding skipped its method for no reason, so they have to run again.
            pending_steps = [step for step in steps if step in partly_run_steps] if suspected else []
            findings_to_skip = list(group.confirmed.values())
            suspected, partly_run_steps = {}, []
        if not pending_steps or cancelled.is_set():
            return group
    group.is_complete = False
    group.notes.append(f"the check is incomplete: each of its {MAX_ROUNDS} rounds left steps to repeat")
    group.notes += [f"this happened once: {finding.message}" for finding in suspected.values()]
    return group


def _run_on_new_cluster(
    adapter: PreparedAdapter,
    start_cluster: Callable[..., RealCluster],
    print_message: Callable[[str], None],
    cancelled: Event,
    steps: Sequence[CheckStep],
    confirmed_findings: Collection[AdapterFinding],
    folder: Path,
) -> ClusterCheckResult:
    folder.mkdir(parents=True)
    # Pretend that the store has no leader, so that the harness does not poll `is_leader` in the background. The checks
    # count and drop packets on the clients' network links, and the polls would use those same links.
    capabilities = msgspec.structs.replace(adapter.capabilities, has_leader=False)
    try:
        cluster = start_cluster(adapter=msgspec.structs.replace(adapter, capabilities=capabilities), folder=folder)
    except NodeNotServingError as error:
        location = capabilities.method_locations.get("command", "")
        log_folder = _save_logs(folder, adapter)
        problem = f"command() ({location}) starts nodes that do not accept connections"
        if adapter.deployment:
            problem = "the services of the Compose file do not start"
        raise ClusterError(f"{problem}: {error}; see {log_folder}") from error
    try:
        fixture = CheckFixture(cluster, cancelled)
        result = _run_steps(fixture, print_message, steps, confirmed_findings)
        result.command = fixture.fetch_start_command()
    finally:
        cluster.close()
    if not fixture.network:
        reason = cluster.backend.no_network_reason or "single responses can be dropped only on a local cluster"
        result.collector.notes.append(f"lost responses and partitions were not checked: {reason}")
    return result


def _save_logs(folder: Path, adapter: PreparedAdapter) -> str:
    """Copies the test clusters' logs and other small files to the cache folder, and returns the path of the copy.

    The copy is needed because the original `folder` is temporary.
    """
    target = cache_folder() / "trials" / f"{adapter.capabilities.name}-{adapter.digest}"
    shutil.rmtree(target, ignore_errors=True)

    def list_large_or_special_files(directory: str, names: list[str]) -> list[str]:
        files = [Path(directory, name) for name in names if not Path(directory, name).is_dir()]
        return [file.name for file in files if not (file.is_file() and file.stat().st_size <= MAX_SAVED_FILE_BYTES)]

    with suppress(OSError):  # Some files may be readable only by the user that runs the nodes.
        shutil.copytree(folder, target, symlinks=True, ignore=list_large_or_special_files)
    return str(target)


def _find_misspelled_methods(methods: Sequence[str]) -> list[str]:
    """Returns a note for each method whose name resembles an operation that the adapter lacks."""
    operations = {workload.asked(kind).replace("-", "_") for workload in WORKLOADS.values() for kind in workload.kinds}
    notes = []
    for method in sorted(set(methods) - operations):
        if matches := get_close_matches(method, operations - set(methods), n=1, cutoff=0.8):
            notes.append(f"{method}() is not an operation: did you mean {matches[0]}()?")
    return notes


def _run_steps(
    fixture: CheckFixture,
    print_message: Callable[[str], None],
    steps: Sequence[CheckStep],
    confirmed_findings: Collection[AdapterFinding],
) -> ClusterCheckResult:
    """Runs the steps in order. Stops early if an operation never gets a response, or if a node crashes.

    The steps skip the methods in `confirmed_findings`, because using such a method would make other methods look wrong.
    """
    collector = FindingCollector(fixture.capabilities)
    collector.findings += confirmed_findings
    collector.notes += _find_misspelled_methods(fixture.capabilities.methods)
    result = ClusterCheckResult(collector)
    election_seconds = fixture.scale_timeout(FIRST_ELECTION_SECONDS)
    for index, step in enumerate(steps):
        earlier_finding_count = len(collector.findings)
        try:
            if not _is_step_applicable(fixture, step, election_seconds):
                continue
            print_message(step.description)
            result.steps_run.append(step.description)
            _retry_until_responsive(partial(step.check, fixture, collector), fixture, election_seconds)
        except (NoResponseError, ClusterError) as error:
            _record_aborted_step(fixture, collector, error)
            result.steps_to_repeat += steps[index:]
            return result
        except HostError as error:
            collector.notes.append(f"{step.description} could not be tried: {error}")
        if len(collector.findings) > earlier_finding_count:
            result.steps_to_repeat.append(step)
        elif len(collector.findings) > len(confirmed_findings):
            result.partly_run_steps.append(step)
        # A new cluster may have no leader yet, so the first steps are retried for up to `election_seconds`. Once a step
        # has finished without disrupting the cluster, assume that a leader exists. Later steps then need no extra time
        # for an election.
        if not step.is_disruptive:
            election_seconds = 0.0
    result.is_complete = True
    return result


def _is_step_applicable(fixture: CheckFixture, step: CheckStep, election_seconds: float) -> bool:
    if not fixture.has_methods(*step.required_methods) or (step.needs_network_control and not fixture.network):
        return False
    # `applies_to` may send operations to the store, to learn which transactions the store supports. Those operations
    # fail while there is no leader, so retry the call.
    return bool(_retry_until_responsive(partial(step.applies_to, fixture), fixture, election_seconds))


def _record_aborted_step(
    fixture: CheckFixture, collector: FindingCollector, error: NoResponseError | ClusterError
) -> None:
    """Records the error that aborted a check step as a problem of the adapter.

    The problem is only a warning if the store may have caused the error.
    """
    if isinstance(error, NoResponseError):
        is_adapter_bug = ADAPTER_BUG_ERRORS.match(str(error)) or fixture.sends_no_request(error.method, error.value)
        store_explanation = None if is_adapter_bug else "the store does not respond"
        problem = f"gets no response although there is no fault: {error}"
        collector.add_finding(error.method, problem, "Fix this method first", store_explanation)
    elif isinstance(error, NodeCrashedError):
        if not fixture.capabilities.fails_fast:
            problem = f"starts nodes that do not keep running: {error}"
            collector.add_finding("command", problem, "See the logs of the nodes", "the store has crashed")
    else:
        message = str(error).removeprefix("the adapter is wrong: ")
        collector.findings.append(AdapterFinding(method="", location="", problem=message, advice=""))


def _retry_until_responsive(action: Callable[[], object], fixture: CheckFixture, election_seconds: float) -> object:
    """Calls `action` until it no longer raises `NoResponseError`, and returns its result.

    Gives up once `election_seconds` have passed and at least MIN_STEP_ATTEMPTS attempts have failed.
    """
    deadline = fixture.now_seconds() + election_seconds
    attempt_count = 0
    while True:
        attempt_count += 1
        try:
            return action()
        except NoResponseError:
            if attempt_count >= MIN_STEP_ATTEMPTS and fixture.now_seconds() > deadline:
                raise
            fixture.poll_cluster(STEP_RETRY_INTERVAL_SECONDS)
