"""Implements `ClusterSession` for a cluster that the user runs, and that may fill up or evict keys.

An eviction looks like a lost update, and is noticed only afterwards. So the history ends at the last moment at which no
key had been evicted. The rest goes to another file, where no later `check` or `report` takes it for evidence.
"""

from __future__ import annotations

from functools import partial

from splitbrain.harness.clusters.capacity_monitor import STORE_FULL_RULE, StoreFullError
from splitbrain.harness.clusters.external_cluster import ExternalCluster, open_external_cluster
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.driver.recorder import read_json_lines
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.runner.cluster_session import SessionInputs
from splitbrain.harness.runner.footprint import announce_run
from splitbrain.harness.runner.real_cluster_session import RealClusterSession
from splitbrain.harness.util.text import format_count

UNCHECKED_HISTORY_FILE = "after-eviction.jsonl"


class ExternalSession(RealClusterSession):
    cluster: ExternalCluster

    def __init__(self, inputs: SessionInputs) -> None:
        self._inputs = inputs
        announce = partial(announce_run, inputs)
        super().__init__(inputs, partial(open_external_cluster, inputs.scenario.plan.at, announce=announce))
        for node, capacity in self.cluster.capacity_monitor.capacities.items():
            if capacity.free_bytes is not None:
                reaction = "refuses updates"
                if capacity.eviction_policy:
                    reaction = f"evicts keys, also those of other users ({capacity.eviction_policy})"
                inputs.progress.print_message(
                    f"{node} has {capacity.free_bytes / 1e6:,.0f} MB left before it {reaction}"
                )

    def record_state_after_shutdown(self) -> None:
        super().record_state_after_shutdown()
        monitor = self.cluster.capacity_monitor
        self._log.caveats += monitor.list_caveats()
        if monitor.error:
            record_full_store(self._log, monitor.error)
        if (since_ns := monitor.evictions_since_ns) is not None:
            _cut_history(self._inputs, since_ns - self._log.times.start_ns)


def record_full_store(log: RunLog, error: StoreFullError) -> None:
    finding = Finding(Outcome.INFRASTRUCTURE, Check.INFRASTRUCTURE_ERROR, STORE_FULL_RULE, evidence=str(error))
    if finding not in log.findings:
        log.findings.append(finding)


def _cut_history(inputs: SessionInputs, end_ns: int) -> None:
    folder, log = inputs.folder, inputs.log
    log.findings = [finding for finding in log.findings if finding.check != Check.REPLICAS]
    log.operations.completions = [completion for completion in log.operations.completions if completion[0] <= end_ns]
    log.ending.completed = log.ending.stopped_at_violation = False
    history = folder / "history.jsonl"
    events = read_json_lines(history)
    kept_count = sum(event["t"] <= end_ns for event in events)
    if kept_count == len(events):
        return
    lines = history.read_bytes().splitlines(keepends=True)
    history.write_bytes(b"".join(lines[:kept_count]))
    (folder / UNCHECKED_HISTORY_FILE).write_bytes(b"".join(lines[kept_count:]))
    count = format_count(len(events) - kept_count, "event")
    log.caveats.append(f"not checked: the {count} in {UNCHECKED_HISTORY_FILE}, which may show evictions")
