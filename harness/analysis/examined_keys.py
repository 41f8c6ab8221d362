"""Summarizes at which nodes the final reads have observed the keys of a run's anomalies."""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import Any

import msgspec

from splitbrain.checker import Verdict
from splitbrain.checker.fate.record import Anomaly, Fate
from splitbrain.harness.record.run_log import RunLog
from splitbrain.workloads.generator import Op


class ReadState(StrEnum):
    OBSERVED = "observed"
    LAGGING = "lagging"  # Its last response still lacked an update that the store has.
    UNOBSERVED = "unobserved"  # It refused, redirected or was down.


class ExaminedKey(msgspec.Struct, frozen=True):
    workload: str
    key: Any
    nodes: dict[str, ReadState]
    errors: dict[str, str]  # the last error of each unobserved node, if it gave one


def list_examined_keys(log: RunLog, verdicts: Mapping[str, Verdict]) -> list[ExaminedKey]:
    return [_summarize_key(log, workload, verdict.fate) for workload, verdict in verdicts.items() if verdict.fate]


def _summarize_key(log: RunLog, workload: str, fate: Fate) -> ExaminedKey:
    nodes = dict.fromkeys(log.plan.topology.client_nodes, ReadState.UNOBSERVED)
    errors = {}
    final_ops = set()
    for event in log.history:
        if event["type"] == "invoke":
            is_final = event.get("final") and event["workload"] == workload
            if is_final and fate.key in Op(workload, event["f"], event["key"], event["value"]).list_keys():
                final_ops.add(event.get("op"))
        elif event.get("op") in final_ops:
            errors.update({attempt["node"]: attempt["error"] for attempt in event.get("attempts", ())})
            node = log.operations.responders.get(event.get("op", ""), event.get("node"))
            if event["type"] == "ok" and node in nodes:
                nodes[node] = ReadState.OBSERVED
    for last in fate.last_responses:
        lags = fate.anomaly is Anomaly.STALE and last.is_final and last.has_update is False
        if lags and last.event.node and nodes.get(last.event.node) is ReadState.OBSERVED:
            nodes[last.event.node] = ReadState.LAGGING
    errors = {node: error for node, error in errors.items() if error and nodes.get(node) is ReadState.UNOBSERVED}
    return ExaminedKey(workload, fate.key, nodes, errors)
