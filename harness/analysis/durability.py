"""Says what a run's power cuts have not tested, and where they were harsher than ext4.

A power cut tests nothing if the store's writes are out of its reach: outside the data folder, in a mixed file whose
writes are not intercepted yet (`harness/disk/file_changes.py`), or submitted through io_uring.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence

from splitbrain.harness.analysis.fault_steps import list_logged_steps
from splitbrain.harness.analysis.pass_criteria import ADVICE_LONGER_RUN, PassCriterion
from splitbrain.harness.analysis.review.node_exits import NodeExits
from splitbrain.harness.analysis.stale_read_roles import NodeRoles
from splitbrain.harness.analysis.unreached_writes import describe_unreached_writes
from splitbrain.harness.cluster import UnsupportedFault
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import Finding, sort_root_causes_first
from splitbrain.harness.disk.disk_fault_interface import Ext4Safeguard, PowerCutLosses
from splitbrain.harness.disk.path_patterns import replace_path_counters_with_wildcards
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import FAULT_TYPES, parse_fault_type_from_name
from splitbrain.harness.faults.storage.power import POWER, PREPARATION_NS
from splitbrain.harness.faults.storage.records import PowerCutEvidence
from splitbrain.harness.nodes.output import mask_exit_details
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.text import join_with_and

MAX_NAMED_PATHS = 3
CRITERION_NAME = "a test of durability"
ADVICE_MOVE_DATA = "keep the store's data in `node.data`, or in a volume of its container"
NEEDS_IO_URING = "the store started only with io_uring, whose writes Splitbrain cannot see"
IO_URING_ERROR = re.compile(r"io.?uring|ENOSYS|function not implemented", re.IGNORECASE)
CHECKS_OF_ONE_NODE = frozenset({Check.EXIT, Check.LOG, Check.PROPERTY, Check.UNRESPONSIVE_NODE})
SAFEGUARD_DESCRIPTIONS = {
    Ext4Safeguard.REPLACED: "replaced without a sync; ext4 starts to flush such a file at once (auto_da_alloc)",
    Ext4Safeguard.DIRECT_IO: "opened with O_DIRECT and not synced; only a disk's volatile cache loses such overwrites",
    Ext4Safeguard.WRITEBACK: "not synced, but old enough for Linux to have written it back",
    Ext4Safeguard.SINGLE_BLOCK: "cut short within its only block; ext4 keeps all or nothing of such a write",
}


def evaluate_durability_criteria(log: RunLog) -> list[PassCriterion]:
    """Requires a run that names `power` to have tested durability. This presumes that the run has no violation."""
    is_named = POWER.name in map(parse_fault_type_from_name, log.plan.faults)
    cuts = _list_cuts_of_durable_nodes(log)
    if not is_named or not cuts or _find_tested_nodes(log):
        return []
    observed = f"none\n{_explain_untested_cuts(log, cuts)}"
    needs_more_cuts = any(losses.mixed_paths for _, losses in cuts) or _were_all_restarting(log, cuts)
    advice = ADVICE_LONGER_RUN if needs_more_cuts else ADVICE_MOVE_DATA
    required = "a power cut that reaches the data"
    return [PassCriterion(CRITERION_NAME, required, observed, met=False, advice=advice, is_about_depth=True)]


def list_faults_ruled_out_by_io_uring(log: RunLog, fault_types: Iterable[str]) -> list[UnsupportedFault]:
    return [
        UnsupportedFault(name, NEEDS_IO_URING)
        for name in fault_types
        if log.faults.disks.needs_io_uring and (real := FAULT_TYPES[name].real) and real.needs_sync_tracking
    ]


def make_untested_fault_finding(unsupported: UnsupportedFault) -> Finding:
    evidence = f"durability was not tested, since {unsupported.reason}; turn io_uring off in the store's settings"
    return Finding(Outcome.INCONCLUSIVE, Check.PASS_CRITERION, subject=f"{unsupported.fault} faults", evidence=evidence)


def describe_untested_durability(log: RunLog) -> Iterator[str]:
    """Yields the caveats of a pass."""
    yield from _describe_unpromised_survival(log)
    yield from describe_unreached_writes(log)
    tested_nodes = _find_tested_nodes(log)
    for role in log.plan.topology.roles:
        cuts = [(node, losses) for node, losses in _list_cuts_of_durable_nodes(log) if node in role.nodes]
        subject = f"the durability of {role.name}" if role.name else "durability"
        if cuts and tested_nodes.isdisjoint(role.nodes):
            yield f"not tested: {subject}, since {_explain_untested_cuts(log, cuts)}"
            continue
        if cuts and not any(
            losses.has_recent_syncs for node in role.nodes for losses in _list_best_evidence(log, node)
        ):
            yield f"possibly not tested: {subject}, since {_explain_untested_cuts(log, cuts)}"
        if paths := _format_paths(path for _, losses in cuts for path in losses.outside_paths):
            yield f"not tested: the durability of {paths}, which the store syncs outside its data folder or volumes"
        if paths := _format_mixed_paths(cuts):
            yield f"some power cuts kept all writes to {paths}, which the store opens both with and without O_DSYNC"
    if log.faults.disks.needs_io_uring:
        yield f"not tested: durability, since {NEEDS_IO_URING}"
    elif log.faults.disks.io_uring_nodes and log.plan.system != Plan().system:  # The built-in store syncs without it.
        yield f"not tested: the use of io_uring; {_describe_io_uring_refusal(log)}"


def _describe_unpromised_survival(log: RunLog) -> Iterator[str]:
    cuts = _list_cuts_of_durable_nodes(log)
    if log.expected.survives_power_cuts or not cuts:
        return
    yield "despite survives_power_cuts = False, a lost update would have been a violation"
    if not any(losses.damaged_file_count or losses.reverted_name_count for _, losses in cuts):
        yield f"not tested: the loss of unsynced data, since no power cut met any; {ADVICE_LONGER_RUN}"


def make_notes_about_disk_model(log: RunLog, violations: Sequence[Finding]) -> list[Finding]:
    """Returns the notes for a violation that may not occur on ext4, or without the interception."""
    lines = []
    damaged = [item for first in sort_root_causes_first(violations)[:1] for item in _iter_harsh_losses(log, first)]
    for safeguard, description in SAFEGUARD_DESCRIPTIONS.items():
        if paths := _format_paths(path for path, reason in damaged if reason is safeguard):
            lines.append(f"{paths}: {description}")
    notes = []
    if lines:
        headline = "a power cut was harsher than ext4 usually is, as POSIX allows; that may have caused the violation"
        notes.append("\n".join([headline, *lines]))
    # Many runtimes ask for io_uring and do without it, so a refusal alone does not explain an exit.
    exits = [(each.node, each) for each in NodeExits(log) if each.needs_restart]
    if any(
        node in log.faults.disks.io_uring_nodes and IO_URING_ERROR.search(str(mask_exit_details(end.fields)))
        for node, end in exits
    ):
        notes.append(f"{_describe_io_uring_refusal(log)}; that may have caused the exit")
    return [Finding(Outcome.INCONCLUSIVE, Check.CONTROL, subject=POWER.name, evidence=note) for note in notes]


def _iter_harsh_losses(log: RunLog, violation: Finding) -> Iterator[tuple[str, Ext4Safeguard]]:
    """Yields the paths that can matter: those of earlier cuts, and for a node's failure only that node's."""
    failed_node = violation.node if violation.check in CHECKS_OF_ONE_NODE else ""
    for step in list_logged_steps(log):
        if violation.at_ns is None or step.start_ns <= violation.at_ns:
            for node, safeguards in step.safeguards.items():
                if failed_node in {"", node}:
                    yield from safeguards.items()


def _describe_io_uring_refusal(log: RunLog) -> str:
    nodes = join_with_and(log.faults.disks.io_uring_nodes)
    return f"Splitbrain refused io_uring to {nodes}, as in every run with disk faults"


def _list_cuts_of_durable_nodes(log: RunLog) -> list[tuple[str, PowerCutLosses]]:
    topology = log.plan.topology
    return [(node, losses) for node, losses in log.faults.disks.power_cuts if topology.role_of(node).durable]


def _find_tested_nodes(log: RunLog) -> set[str]:
    """Returns the nodes that were using their data folder when they lost power."""
    durable_nodes = {node for role in log.plan.topology.roles if role.durable for node in role.nodes}
    power_faults = _list_losses_of_power_faults(log)
    # If all nodes lose what they have just written and no client notices, those files were only logs or the like.
    must_have_synced = any(
        lost.keys() >= durable_nodes and not any(losses.has_recent_syncs for losses in lost.values())
        for lost in power_faults
    )
    tested_nodes = set()
    for node in {node for node, _ in _list_cuts_of_durable_nodes(log)}:
        for losses in _list_best_evidence(log, node):
            has_lost_data = losses.damaged_file_count and not losses.outside_paths and not must_have_synced
            if (losses.has_recent_syncs or has_lost_data) and not losses.mixed_paths:
                tested_nodes.add(node)
    return tested_nodes


def _list_best_evidence(log: RunLog, node: str) -> list[PowerCutLosses]:
    """Prefers a node's losses in `power` faults. The cuts of other faults may see only the syncs of its start."""
    of_power_faults = [lost[node] for lost in _list_losses_of_power_faults(log) if node in lost]
    return of_power_faults or [losses for cut_node, losses in log.faults.disks.power_cuts if cut_node == node]


def _list_losses_of_power_faults(log: RunLog) -> list[dict[str, PowerCutLosses]]:
    """Leaves out the nodes that had no chance to sync."""
    return [
        {node: losses for node, losses in lost.items() if node not in restarting}
        for lost, restarting in _iter_power_faults(log)
    ]


def _iter_power_faults(log: RunLog) -> Iterator[tuple[dict[str, PowerCutLosses], set[str]]]:
    """Yields the losses of each `power` fault, and the nodes that had just restarted and were not syncing yet."""
    if not log.faults.disks.power_cuts:  # The simulator records other evidence.
        return
    roles = NodeRoles(log)
    fault_ids = {fault.id for fault in log.schedule if FAULT_TYPES[fault.family].cuts_power}
    kill_times_ns = {step.fault: step.at for step in log.faults.steps if step.phase == FaultPhase.INSTALLED}
    for step in log.faults.steps:
        if step.fault in fault_ids and (lost := PowerCutEvidence.from_step(step).lost):
            idle = [node for node, losses in lost.items() if not losses.has_recent_syncs and not losses.outside_paths]
            start_ns = kill_times_ns.get(step.fault, step.at) - PREPARATION_NS
            restarted = roles.find_restarted_nodes(start_ns, step.at)
            # A cut waits for an acknowledged update, so not all nodes can still have been catching up.
            if not lost.keys() >= set(log.plan.topology.client_nodes):
                restarted.update(node for node in idle if roles.has_just_restarted(node, start_ns, step.at))
            yield lost, restarted.intersection(idle)


def _were_all_restarting(log: RunLog, cuts: list[tuple[str, PowerCutLosses]]) -> bool:
    early_cuts = [(node, lost[node]) for lost, restarting in _iter_power_faults(log) for node in restarting]
    return all(cut in early_cuts for cut in cuts)


def _explain_untested_cuts(log: RunLog, cuts: list[tuple[str, PowerCutLosses]]) -> str:
    if paths := _format_mixed_paths(cuts):
        return f"the store opens {paths} with and without O_DSYNC, which Splitbrain tells apart only after a restart"
    if paths := _format_paths(path for _, losses in cuts for path in losses.outside_paths):
        return f"the store syncs {paths} outside its data folder or volumes"
    nodes = join_with_and(sorted({node for node, _ in cuts}))
    if _were_all_restarting(log, cuts):
        return f"the power cuts hit {nodes} only right after a restart"
    if any(losses.has_recent_syncs for _, losses in cuts):
        return f"the `power` faults found no recent sync in the data folder or volumes of {nodes}"
    if paths := _format_paths(path for _, losses in cuts for path in losses.damaged_paths):
        return f"{nodes} synced nothing in the data folder or volumes just before the cuts, which reached only {paths}"
    return f"the power cuts found no recent write in the data folder or volumes of {nodes}"


def _format_mixed_paths(cuts: list[tuple[str, PowerCutLosses]]) -> str:
    """Patterns give the segments of a log one caveat, in a run and across a campaign."""
    paths = (path for _, losses in cuts for path in losses.mixed_paths)
    return _format_paths(map(replace_path_counters_with_wildcards, paths))


def _format_paths(paths: Iterable[str]) -> str:
    names = sorted(set(paths))
    if len(names) > MAX_NAMED_PATHS:
        names[MAX_NAMED_PATHS:] = ["other files"]
    return join_with_and(names) if names else ""
