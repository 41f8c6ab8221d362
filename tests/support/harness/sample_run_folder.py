"""Writes a realistic run folder without running a cluster, for tests of the tables, the report and the index.

The run has a leader with followers, two partitions and a kill of the leader. Its operations end as ok, fail and info.
On request it also has one stale read, with the verdict of the real checker.
"""

from __future__ import annotations

import heapq
import json
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any

from splitbrain.checker import Budget, History, check, make_model

SECOND = 1_000_000_000
MILLISECOND = 1_000_000
NODES = ("n1", "n2", "n3", "n4", "n5")
HOST_CLOCK_OFFSET_NS = 812 * SECOND  # Nodes timestamp their events by the host's clock, not from the run's start.

# Each row is (id, fault type, kind, target node, start, end, (new leader, time of its election)). Times are seconds.
FAULTS = (
    ("partition-1", "partition", "isolate-leader", "n3", 4.0, 6.5, ("n5", 4.6)),
    ("kill-1", "kill", "kill", "n5", 8.0, 8.9, ("n2", 8.5)),
    ("partition-2", "partition", "halves", "n1", 9.4, 11.2, None),
)


@dataclass
class SampleHistory:
    """Collects the events of a history in any order, and holds the state of the store."""

    events: list[tuple[int, int, dict[str, Any]]] = field(default_factory=list)
    state: dict[str, Any] = field(default_factory=dict)
    value: int = 0
    count: int = 0

    def add_event(self, at: int, event: dict[str, Any]) -> None:
        self.count += 1
        self.events.append((at, self.count, event))


def leader_at(seconds: float) -> tuple[str, int]:
    leader, term = "n3", 1
    for _, _, _, _, _, _, change in FAULTS:
        if change and seconds >= change[1]:
            leader, term = change[0], term + 1
    return leader, term


def is_leaderless_at(seconds: float) -> bool:
    return any(change and start <= seconds < change[1] for *_, start, _, change in FAULTS)


def write_run_folder(
    folder: Path,
    *,
    violation: bool = False,
    seconds: float = 14.0,
    rate: float = 60.0,
    concurrency: int = 20,
    seed: int = 7,
    outcome: str | None = None,
) -> Path:
    """Writes a complete run folder, without tables and report, and returns it."""
    folder.mkdir(parents=True, exist_ok=True)
    history_builder = SampleHistory()
    _generate_load(history_builder, Random(seed), seconds, rate, concurrency)
    if violation:
        _add_stale_read(history_builder, concurrency)
    events = [
        {"i": number, "t": at, **event}
        for number, (at, _, event) in enumerate(sorted(history_builder.events, key=lambda entry: entry[:2]))
    ]
    _write_json_lines(folder / "history.jsonl", events)
    _write_json_lines(folder / "faults.jsonl", _make_fault_lines())
    _write_json_lines(folder / "cluster.jsonl", _make_cluster_lines())
    _write_node_files(folder)
    (folder / "checks").mkdir(exist_ok=True)
    verdicts = _check_workloads(events)
    for name, verdict in verdicts.items():
        _write_json(folder / "checks" / f"{name}.json", verdict)
    _write_json(folder / "schedule.json", [])
    outcome = outcome or ("violation" if violation else "pass")
    _write_json(
        folder / "run.json", _make_run_json(folder, events, outcome, verdicts, seconds, rate, concurrency, seed)
    )
    return folder


BROKEN_INVARIANT = "leader-completeness: n2 leads term 3 without what is committed up to index 812"


def write_broken_invariant_run(folder: Path, seconds: float = 14.123456789) -> Path:
    """Writes a simulated run in which an invariant broke at 8.5 s, although its history is valid.

    As in the simulator, each fault reports that it took effect only when it ends.
    """
    write_run_folder(folder, outcome="violation")
    run_json = json.loads((folder / "run.json").read_text())
    run_json |= {"cluster": "sim", "explanation": None, "reasons": [f"safety: {BROKEN_INVARIANT}"]}
    run_json["plan"] |= {"cluster": "sim", "seconds": seconds}
    _write_json(folder / "run.json", run_json)
    # The check of the nodes' events has its own file, which has neither a budget nor operations.
    _write_json(
        folder / "checks" / "invariants.json", {"verdict": "invalid", "lines": 83, "broken": [BROKEN_INVARIANT]}
    )
    line = {"t": round(8.5 * SECOND), "node": "n2", "kind": "invariant-broken", "sentence": BROKEN_INVARIANT}
    _write_json_lines(folder / "cluster.jsonl", sorted([*_make_cluster_lines(), line], key=lambda line: line["t"]))
    steps = _make_fault_lines()
    ends = {step["fault"]: step["t"] for step in steps if step["phase"] == "healed"}
    delayed_steps = [{**step, "t": ends[step["fault"]]} if step["phase"] == "bitten" else step for step in steps]
    _write_json_lines(folder / "faults.jsonl", delayed_steps)
    return folder


def _generate_load(history_builder: SampleHistory, rng: Random, seconds: float, rate: float, concurrency: int) -> None:
    free = [(0.0, worker, worker) for worker in range(concurrency)]
    heapq.heapify(free)
    at = 0.0
    counts = dict.fromkeys(range(concurrency), 0)
    while at < seconds:
        at += rng.uniform(0, 2) / rate
        since, worker, process = heapq.heappop(free)
        start = max(at, since)
        counts[worker] += 1
        end, type_ = _add_operation(history_builder, rng, start, worker, process, f"c{worker}-{counts[worker]}")
        heapq.heappush(free, (end, worker, process + concurrency if type_ == "info" else process))


def _add_operation(
    history_builder: SampleHistory, rng: Random, start: float, worker: int, process: int, op: str
) -> tuple[float, str]:
    f, workload, key, value = _choose_operation(history_builder, rng, start)
    invocation = {
        "process": process,
        "worker": worker,
        "workload": workload,
        "f": f,
        "key": key,
        "value": value,
        "op": op,
    }
    history_builder.add_event(round(start * SECOND), {"type": "invoke", **invocation})
    leader, _ = leader_at(start)
    fast = start + rng.expovariate(1 / 0.004) + 0.0015
    end, type_, details = fast, "ok", {"node": leader}
    if is_leaderless_at(start) and f != "read":
        end, type_ = start + 0.4 + rng.random() * 0.2, "info"
        details = {"node": leader, "error": ["timeout", f"{leader}: no answer in 400 ms"]}
        details["attempts"] = [{"node": leader, "error": "timeout"}, {"node": NODES[worker % 5], "error": "no-leader"}]
    elif is_leaderless_at(start):
        end, type_ = start + 0.1 + rng.random() * 0.2, "fail"
        details = {"node": NODES[worker % 5], "error": ["no-leader", f"{NODES[worker % 5]} answered 503 no-leader"]}
        details["attempts"] = [{"node": NODES[worker % 5], "error": "no-leader"}]
    elif rng.random() < 0.01:
        end = fast + 0.05
        details["attempts"] = [{"node": NODES[worker % 5], "error": "not-leader"}, {"node": leader, "error": ""}]
    if type_ == "ok":
        type_, value, error = _apply_operation(history_builder, f, key, value)
        if error:
            details["error"] = error
    completion = {**invocation, "type": type_, "value": value, **details}
    history_builder.add_event(round(end * SECOND), completion)
    return end, type_


def _choose_operation(history_builder: SampleHistory, rng: Random, start: float) -> tuple[str, str, str, Any]:
    generation = int(start // 3)
    if rng.random() < 0.5:
        key = f"a{generation * 4 + rng.randrange(4)}"
        if rng.random() < 0.5:
            return "read", "append", key, None
        history_builder.value += 1
        return "append", "append", key, history_builder.value
    key = f"r{generation * 5 + rng.randrange(5)}"
    kind = rng.random()
    if kind < 0.45:
        return "read", "register", key, None
    history_builder.value += 1
    if kind < 0.75 or key not in history_builder.state:
        return "write", "register", key, history_builder.value
    return "cas", "register", key, [history_builder.state[key], history_builder.value]


def _apply_operation(history_builder: SampleHistory, f: str, key: str, value: Any) -> tuple[str, Any, list[Any] | None]:
    state = history_builder.state
    match f:
        case "read":
            stored = state.get(key)
            return "ok", list(stored) if isinstance(stored, list) else stored, None
        case "append":
            state.setdefault(key, []).append(value)
        case "write":
            state[key] = value
        case _ if state.get(key) != value[0]:
            return "fail", value, ["cas-mismatch", state.get(key)]
        case _:
            state[key] = value[1]
    return "ok", value, None


def _add_stale_read(history_builder: SampleHistory, concurrency: int) -> None:
    """Adds writes of 9001 and 9002, after which the deposed and partitioned leader n3 still returns 9001."""
    steps = (
        (4.91, 4.918, 1, "write", 9001, 9001, "n5"),
        (4.97, 4.981, 2, "write", 9002, 9002, "n5"),
        (4.975, 5.31, 3, "cas", [9001, 9003], None, "n4"),
        (5.04, 5.045, 4, "read", None, 9002, "n5"),
        (5.12, 5.1234, 5, "read", None, 9001, "n3"),
    )
    for start, end, number, f, argument, result, node in steps:
        process = 900 * concurrency + number
        common = {
            "process": process,
            "worker": number,
            "workload": "register",
            "f": f,
            "key": "r77",
            "op": f"x-{number}",
        }
        history_builder.add_event(round(start * SECOND), {"type": "invoke", **common, "value": argument})
        completion: dict[str, Any] = {"type": "ok", **common, "value": result, "node": node}
        if result is None:
            completion |= {"type": "info", "value": argument, "error": ["timeout", f"{node}: no answer in 335 ms"]}
            completion["attempts"] = [{"node": node, "error": "timeout"}]
        history_builder.add_event(round(end * SECOND), completion)


def _make_fault_lines() -> list[dict[str, Any]]:
    lines = []
    for name, family, kind, node, start, end, _ in FAULTS:
        others = [other for other in NODES if other != node]
        if family == "kill":
            resolved: dict[str, Any] = {"nodes": [node], "leader": node}
            effect_evidence = {"pid": {node: {"before": 4211, "after": None}}, "port": f"{node}: connection refused"}
            healed = {"pid": {node: {"before": None, "after": 4377}}, "ready": f"{node} answered after 212 ms"}
        else:
            resolved = {"edges": [[a, b] for a in [node] for b in others] + [[b, a] for a in [node] for b in others]}
            effect_evidence = {"probe": "12 of 12 probes over cut links were dropped, 8 of 8 over open links passed"}
            healed = {"probe": "20 of 20 probes passed"}
        description = kind if family == "partition" else "kill leader"
        common = {"fault": name, "family": family, "kind": kind, "says": description}
        for phase, at, evidence in (
            ("requested", start, {}),
            ("installed", start + 0.004, {"seconds": 0.004}),
            ("bitten", start + 0.031, effect_evidence),
            ("healed", end, {}),
            ("heal-shown", end + 0.12, healed),
        ):
            line = {**common, "phase": phase, "t": round(at * SECOND)}
            lines.append({**line, "resolved": resolved if phase == "requested" else {}, "evidence": evidence})
    return sorted(lines, key=lambda line: line["t"])


def _make_cluster_lines() -> list[dict[str, Any]]:
    lines: list[dict[str, Any]] = []

    def add_line(seconds: float, node: str, kind: str, **details: Any) -> None:
        lines.append({"t": round(seconds * SECOND), "node": node, "kind": kind, **details})

    for node in NODES:
        add_line(-0.8, node, "ready", pid=4200 + int(node[1]))
        add_line(-0.8, node, "started", term=0, vote=None, last=0, commit=0)
    add_line(-0.35, "n3", "leader-elected", term=1, index=1)
    add_line(-0.35, "n3", "role", role="leader", term=1, leader="n3")
    add_line(4.35, "n5", "role", role="candidate", term=2, leader=None)
    add_line(4.6, "n5", "leader-elected", term=2, index=812)
    add_line(4.6, "n5", "role", role="leader", term=2, leader="n5")
    add_line(6.55, "n3", "role", role="follower", term=2, leader="n5")
    add_line(8.5, "n2", "leader-elected", term=3, index=1300)
    add_line(8.5, "n2", "role", role="leader", term=3, leader="n2")
    add_line(8.92, "n5", "ready", pid=4377)
    add_line(8.92, "n5", "started", term=2, vote="n5", last=1299, commit=1290)
    for half_second in range(28):
        leader, term = leader_at(half_second / 2)
        add_line(half_second / 2, leader, "committed", index=half_second * 90, term=term, digest="00")
    return sorted(lines, key=lambda line: line["t"])


def _write_node_files(folder: Path) -> None:
    for node in NODES:
        node_folder = folder / "nodes" / node
        node_folder.mkdir(parents=True, exist_ok=True)
        events = [
            {"v": 1, "t": line["t"] + HOST_CLOCK_OFFSET_NS, **{k: v for k, v in line.items() if k != "t"}}
            for line in _make_cluster_lines()
            if line["node"] == node
        ]
        if node == "n3":
            for step in range(40):
                at = round((4.2 + step * 0.05) * SECOND)
                events.append(
                    {
                        "v": 1,
                        "t": at + HOST_CLOCK_OFFSET_NS,
                        "node": node,
                        "kind": "appended",
                        "first": 800 + step,
                        "last": 800 + step,
                        "term": 1,
                        "digest": "5e1c",
                    }
                )
        _write_json_lines(node_folder / "events.jsonl", sorted(events, key=lambda event: event["t"]))
        (node_folder / "stderr.log").write_text(
            f"{node} listens\n{node} <script>alert('a log line is no markup')</script>\n"
        )


def _check_workloads(events: list[dict[str, Any]]) -> dict[str, dict[str, Any]]:
    """Checks the history of each workload, and returns the content of its file in checks/."""
    verdicts = {}
    for name, model in (("register", "cas-register"), ("append", "append")):
        history = History.from_events(event for event in events if event["workload"] == name)
        verdicts[name] = {"workload": name, **check(history, make_model(model), Budget(seconds=60)).as_dict()}
    return verdicts


def _make_run_json(
    folder: Path, events: list[dict[str, Any]], outcome: str, verdicts: dict[str, Any], seconds: float, rate: float,
    concurrency: int, seed: int,
) -> dict[str, Any]:  # fmt: skip
    explanation = verdicts["register"]["explanation"] or None
    reasons = {
        "violation": [f"safety: register is not linearizable: {explanation}"],
        "inconclusive": [
            "not earned: elections after kills of the leader: required at least 1, observed no leader was killed"
        ],
        "infrastructure": ["n2 died without having been killed (exit 3); its last lines: out of paper"],
        "pass": ["linearizable; every fault took effect and recovered, and the store was tested enough"],
    }[outcome]
    met = outcome != "inconclusive"
    build = "bug:read-without-quorum" if outcome == "violation" else "current"
    types = [event["type"] for event in events]
    return {
        "version": 1, "argv": ["run", "--seed", str(seed)], "phase": "reported", "seed": seed,
        "command": f"./splitbrain run --build {build} --seed {seed}",
        "plan": {"cluster": "local", "nodes": 5, "workloads": ["register", "append"], "faults": ["partition", "kill"],
                 "seconds": seconds, "rate": rate, "concurrency": concurrency, "seed": seed, "build": build,
                 "operation_timeout_ms": 1000, "attempt_timeout_ms": 400, "check_seconds": 120.0},
        "build": {"name": build, "digest": "sha256:4be1f0c2", "revision": "d98e8b3", "dirty": False},
        "cluster": "local", "workload": ["register", "append"], "faults": ["partition", "kill"], "outcome": outcome,
        "reasons": reasons, "explanation": explanation, "wall_seconds": 37.2, "worst_stall_ms": 12,
        "operations": {type_: types.count(type_) for type_ in ("ok", "fail", "info")},
        "floors": [
            {"name": "register read operations answered under faults",
             "asked": "at least 31", "seen": "402", "met": True},
            {"name": "elections after kills of the leader", "asked": "at least 1",
             "seen": "1" if met else "no leader was killed", "met": met},
        ],
        "host": {"python": "3.11.7", "system": "Linux-6.1-x86_64", "machine": "x86_64"},
    }  # fmt: skip


def _write_json_lines(path: Path, values: list[dict[str, Any]]) -> None:
    path.write_text("".join(json.dumps(value, separators=(",", ":")) + "\n" for value in values))


def _write_json(path: Path, value: Any) -> None:
    path.write_text(json.dumps(value, indent=1))
