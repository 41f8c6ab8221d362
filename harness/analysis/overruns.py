"""Decides whether a node that has exceeded the run's budget has run away, or only needs a larger machine.

A node has *run away* if it has at least doubled since it began to serve, and either

- has several times as much as any peer that has served, or
- has grown step by step, by far more than the clients have sent. That says nothing about the memory of a JVM, which
  may only be filling a heap that it has never collected.

That is an unexplained failure, so it is never retried or tolerated. It is no violation, since no store promises a size.
"""

from __future__ import annotations

from itertools import accumulate, pairwise

from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.overruns import MEGABYTE, Overrun, Resource
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.units import SECOND

GROWTH_RULE = "growth"
BUDGET_RULE = "budget"
PEER_FACTOR = 4
MIN_RISES = 3  # One allocation, as of a buffer pool or a log segment, is no leak.
RISE_FACTOR = 1.02
# What a node may take without a leak. An operation may cost a few pages, and its value several copies.
SLACK_BYTES = 30 * MEGABYTE
BYTES_PER_OPERATION = 16_384
COPIES_PER_VALUE = 10
SLACK_PROCESSES = 100
PROCESSES_PER_CLIENT = 3
QUOTED_SAMPLES = 6


def judge_overrun(log: RunLog) -> list[Finding]:
    if not (overrun := log.machine.overrun):
        return []
    amounts = [usage.amounts[overrun.node] for usage in overrun.history]
    if not (reason := _explain_runaway(log, overrun, amounts)):
        evidence = f"{overrun.describe()}, which does not prove a leak: {overrun.advise()}"
        return [Finding(Outcome.INFRASTRUCTURE, Check.INFRASTRUCTURE_ERROR, BUDGET_RULE, evidence=evidence)]
    what = "processes" if overrun.resource is Resource.PROCESSES else f"use of {overrun.resource}"
    lines = [f"{overrun.node} kept growing in its {what}, {reason}", overrun.describe(), _quote_growth(overrun)]
    rule = f"{GROWTH_RULE}/{overrun.resource}"
    node = overrun.node if overrun.node in log.plan.node_ids else ""
    return [Finding(Outcome.INCONCLUSIVE, Check.LIVENESS, rule, node=node, evidence="\n".join(lines))]


def _explain_runaway(log: RunLog, overrun: Overrun, amounts: list[int]) -> str:
    node, first_amounts = overrun.node, overrun.first_amounts
    growth = amounts[-1] - first_amounts.get(node, 0)
    slack = SLACK_PROCESSES if overrun.resource is Resource.PROCESSES else SLACK_BYTES
    if growth < max(slack, first_amounts.get(node, 0)):
        return ""
    role = next((role.nodes for role in log.plan.topology.roles if node in role.nodes), ())
    peers = [name for name in role if name != node and name in first_amounts]
    peak = max((usage.amounts[name] for usage in overrun.history for name in peers), default=0)
    if peak and amounts[-1] >= PEER_FACTOR * peak:
        return f"while its peers needed at most {overrun.resource.format_amount(peak)}"
    if overrun.resource is Resource.MEMORY and node in overrun.lazy_heaps:
        return ""
    peaks = accumulate((amount for amount in amounts if amount >= first_amounts.get(node, amounts[-1])), max)
    rises = sum(after > RISE_FACTOR * before for before, after in pairwise(peaks))
    is_unexplained = rises >= MIN_RISES and growth >= slack + _estimate_need(log, overrun.resource)
    return "far beyond what the clients' requests explain" if is_unexplained else ""


def _estimate_need(log: RunLog, resource: Resource) -> int:
    if resource is Resource.PROCESSES:
        return PROCESSES_PER_CLIENT * log.plan.concurrency
    values = (event["value"] for event in log.history if event["type"] == "invoke")
    return sum(BYTES_PER_OPERATION + COPIES_PER_VALUE * len(str(value)) for value in values)


def _quote_growth(overrun: Overrun) -> str:
    history = overrun.history[:: -max(1, len(overrun.history) // (QUOTED_SAMPLES - 1))][:QUOTED_SAMPLES][::-1]
    unit = 1 if overrun.resource is Resource.PROCESSES else MEGABYTE
    earlier = "".join(f"{usage.amounts[overrun.node] / unit:,.0f}, " for usage in history[:-1])
    last = overrun.resource.format_amount(history[-1].amounts[overrun.node])
    return f"in its last {history[0].before_ns / SECOND:.1f} s, it used {earlier}{last}"
