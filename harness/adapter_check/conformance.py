"""Runs the adapter check, which tests on real nodes that an adapter reports correctly what the store does.

This module starts the clusters and combines their results. `step_catalog.py` lists the steps,
`check_round.py` runs them once, and `confirmation.py` decides which of them to repeat.
"""

from __future__ import annotations

import shutil
import tempfile
import time
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from contextlib import suppress
from functools import partial
from pathlib import Path
from threading import Event
from typing import Any, Protocol

import msgspec

from splitbrain.harness.adapter_check.check_round import ClusterCheckResult, run_adapter_check_steps
from splitbrain.harness.adapter_check.cluster_test_fixture import (
    CLIENTS_PER_NODE,
    CheckFixture,
)
from splitbrain.harness.adapter_check.confirmation import (
    RoundRunner,
    StepGroupResult,
    run_checks_and_confirm_findings,
)
from splitbrain.harness.adapter_check.declared_methods import list_declared_methods
from splitbrain.harness.adapter_check.findings import AdapterFinding
from splitbrain.harness.adapter_check.step_catalog import CheckStep, list_steps
from splitbrain.harness.adapters.catalog import PreparedAdapter
from splitbrain.harness.cache_directory import cache_folder
from splitbrain.harness.clusters.node_startup import NodeNotLaunchedError, NodeNotServingError
from splitbrain.harness.clusters.real_cluster import RealCluster
from splitbrain.harness.defaults import DEFAULT_ADAPTER_CHECK_NODES
from splitbrain.harness.process.ledger import temp_folder_prefix
from splitbrain.harness.topology import generate_node_names
from splitbrain.harness.util.signals import defer_interrupts
from splitbrain.harness.util.text import format_count

MAX_SAVED_FILE_BYTES = 1 << 20
INCOMPLETE_CHECK_WARNING = "the adapter check could not finish, so it may have missed a mistake"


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
    """The folder with the logs of nodes and clients, or "" if the adapter has passed."""
    failover_seconds: float = msgspec.field(default=0.0, name="failover")
    """The time that the store took to replace a killed leader, or 0 if that was not measured."""
    nodes: int = DEFAULT_ADAPTER_CHECK_NODES
    settings: tuple[str, ...] = ()
    """The user's `--set` options for this check, each as "NAME=VALUE"."""
    is_complete: bool = True
    """False if the check could not finish, because the store crashed, did not respond, or kept failing in new ways."""
    uncalled_methods: list[str] = []
    """The methods that a run may call, and that this check has not."""

    @property
    def has_passed(self) -> bool:
        """Whether all steps that this machine supports have run, and none of them found a problem."""
        return self.is_complete and not self.findings and not self.warnings

    @property
    def warning_messages(self) -> list[str]:
        """The warnings to show to the user: possible bugs in the adapter, or a notice that the check did not finish."""
        if not self.is_complete and not self.findings and not self.warnings:
            return [INCOMPLETE_CHECK_WARNING]
        return [warning.message for warning in self.warnings]

    @property
    def metadata(self) -> dict[str, Any]:
        """A summary of the adapter check, to be saved in the run's metadata file (run.json)."""
        return {
            "checks": len(self.steps_run),
            "notes": self.notes,
            "warnings": self.warning_messages,
            "seconds": self.seconds,
            "nodes": self.nodes,
            "settings": self.settings,
        }


def run_adapter_check(
    adapter: PreparedAdapter,
    open_cluster: ClusterOpener,
    print_message: Callable[[str], None],
    steps: Sequence[CheckStep] | None = None,
    node_count: int = DEFAULT_ADAPTER_CHECK_NODES,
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
    if steps is None:
        steps = list_steps()
    steps = [step for step in steps if node_count >= step.min_nodes]
    cancelled = Event()
    run_round = partial(_run_on_new_cluster, adapter, start_cluster, print_message, cancelled)
    with tempfile.TemporaryDirectory(prefix=temp_folder_prefix()) as folder:
        groups = _run_step_groups(run_round, print_message, steps, Path(folder), cancelled)
        all_results = [result for group in groups for result in group.rounds]
        has_any_finding = any(result.collector.findings for result in all_results)
        is_complete = all(group.is_complete for group in groups)
        log_folder = save_logs(Path(folder), adapter) if has_any_finding or not is_complete else ""
    confirmed = _merge_confirmed_findings(groups)
    dismissed = {key: finding for group in reversed(groups) for key, finding in group.dismissed.items()}
    notes = [note for result in all_results for note in result.collector.notes]
    notes += [note for group in groups for note in group.notes]
    confirmed_keys = {(finding.method, finding.is_warning) for finding in confirmed.values()}
    for key in sorted(dismissed.keys() - confirmed_keys):
        notes.append(
            f"this happened once, and not again: {_excuse_adapter(dismissed[key], adapter).message}. See {log_folder}"
        )
    confirmed = {method: _excuse_adapter(finding, adapter) for method, finding in confirmed.items()}
    steps_run = {description for result in all_results for description in result.steps_run}
    called_methods = {method for result in all_results for method in result.called_methods}
    return AdapterCheckResult(
        findings=[finding for finding in confirmed.values() if not finding.is_warning],
        notes=list(dict.fromkeys(notes)),
        steps_run=[step.description for step in steps if step.description in steps_run],
        command=next(filter(None, (result.command for result in all_results)), []),
        seconds=round(time.monotonic() - started_at, 1),
        warnings=[finding for finding in confirmed.values() if finding.is_warning],
        log_folder=log_folder if confirmed or not is_complete else "",
        failover_seconds=next(filter(None, (result.collector.failover_seconds for result in all_results)), 0.0),
        nodes=node_count,
        settings=adapter.choice.options,
        is_complete=is_complete,
        uncalled_methods=sorted(list_declared_methods(adapter.capabilities) - called_methods),
    )


def _excuse_adapter(finding: AdapterFinding, adapter: PreparedAdapter) -> AdapterFinding:
    """Turns a finding about a method of a protocol client into a warning about the store."""
    protocol = adapter.capabilities.protocol
    if protocol is None or finding.method not in protocol.inherited_methods:
        return finding
    explanation = finding.store_explanation or "the store has a bug"
    problem = f"{finding.method}() {finding.problem}. The adapter only inherits this method; perhaps {explanation}"
    return AdapterFinding("", "", problem, "", explanation)


def _merge_confirmed_findings(groups: Sequence[StepGroupResult]) -> dict[str, AdapterFinding]:
    """Merges the problems that several groups of adapter tests found, and keeps one problem per adapter method.

    An error wins over a warning, because only an error stops the run. A run with a buggy adapter could make a correct
    store look broken.

    If two problems are equally severe, the one from the first group wins. That group tests a healthy cluster, while the
    other group kills and partitions nodes.
    """
    merged: dict[str, AdapterFinding] = {}
    for group in groups:
        for method, finding in group.confirmed.items():
            if finding.supersedes(merged.get(method)):
                merged[method] = finding
    return merged


def _run_step_groups(
    run_round: RoundRunner,
    print_message: Callable[[str], None],
    steps: Sequence[CheckStep],
    folder: Path,
    cancelled: Event,
) -> list[StepGroupResult]:
    """Runs two groups of check steps in parallel: those that disrupt nodes (by killing them, say) and the rest."""
    gentle_steps = [step for step in steps if not step.is_disruptive]
    disruptive_steps = [step for step in steps if step.is_disruptive]
    groups = [group for group in (gentle_steps, disruptive_steps) if group]
    with ThreadPoolExecutor(len(groups)) as pool:
        futures = [
            pool.submit(
                run_checks_and_confirm_findings, run_round, print_message, group, folder / str(index), cancelled
            )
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
    except (NodeNotServingError, NodeNotLaunchedError) as error:
        location = capabilities.method_locations.get("command", "")
        log_folder = save_logs(folder, adapter)
        problem = f"command() ({location}) starts nodes that do not accept connections"
        if adapter.deployment:
            problem = "the services of the Compose file do not start"
        error.args = (f"{problem}: {error}; see {log_folder}",)
        raise
    try:
        fixture = CheckFixture(cluster, cancelled)
        result = run_adapter_check_steps(fixture, print_message, steps, confirmed_findings)
        result.command = fixture.fetch_start_command()
        result.called_methods = fixture.called_methods
        if not fixture.network and any(step.tests_client for step in steps):
            reason = cluster.backend.no_network_reason or cluster.backend.no_routes_reason
            reason = reason or "single responses can be dropped only on a local cluster"
            result.collector.notes.append(f"lost responses and partitions were not checked: {reason}")
    finally:
        cluster.close()
    if cluster.overrun_error:  # The adapter is not to blame.
        raise cluster.overrun_error
    result.collector.notes += cluster.backend.list_caveats()
    return result


def save_logs(folder: Path, adapter: PreparedAdapter) -> str:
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
