"""The files of a run, read back: operations, faults, leaders and verdicts, for tables and pages.

Whatever is missing, empty or torn (a harness that was killed in the middle of a line) is left out and named in
`warnings`; a page can be drawn of any folder that has a `run.json`. Nothing is judged or drawn here.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import Annotated, Any, TypeVar

import msgspec

from splitbrain.harness.analysis.client_errors import ClientError
from splitbrain.harness.analysis.findings import Finding, sort_root_causes_first
from splitbrain.harness.analysis.legacy import load_stored_findings, parse_legacy_reasons
from splitbrain.harness.cluster import SERVES_AGAIN
from splitbrain.harness.disk.crash_coverage import PointSummary
from splitbrain.harness.nodes.log_timestamps import LOG_TIMES_START_EVENT
from splitbrain.harness.reports.coverage_map import CoverageMap, map_coverage
from splitbrain.harness.search.coverage import SearchCoverage
from splitbrain.harness.util.files import JSON_DECODE_ERRORS
from splitbrain.workloads.generator import READS

T = TypeVar("T")
NEVER = 2**63 - 1
TAKING = frozenset({"generate", "txn", "dequeue", "pop"})  # updates of which the answer counts
ANSWERED = READS | TAKING
UPDATES = TAKING.union(
    ("write", "put", "cas", "append", "delete", "add", "remove", "enqueue", "push", "acquire", "release", "transfer")
)
PROMISES, DISKS = "promises", "disks"  # files of checks/ that judge no workload
NODE_DOWN_FAMILIES = frozenset(
    {"kill", "power", "rot", "memory", "point"}
)  # families whose nodes are down until the fault ends
SCRIPT_ACTIONS = {"kill": ("killed", "started"), "pause": ("paused", "resumed")}  # what begins and ends an outage
ENDS_OF_LEADERSHIP = frozenset({"resigned", "process-exited", "started", "ready"})


class RecordedEvent(msgspec.Struct):
    """One line of history.jsonl."""

    type: str
    process: int | str
    f: str = ""
    i: int = -1
    t: int = 0
    worker: int = -1
    workload: str = ""
    key: Any = None
    value: Any = None
    op: str = ""
    node: str = ""
    error: Any = None
    attempts: list[dict[str, Any]] = []
    waited: int = 0  # ns that the client let pass between attempts


class RecordedOperation(msgspec.Struct):
    """An invocation with its completion; times in nanoseconds from the start of the run.

    `end` is None where no completion was recorded. `type` is `info` then. An operation of type `info` may have taken
    effect at any time after `start`, also long after `end`.
    """

    invocation: RecordedEvent
    completion: RecordedEvent | None = None

    @property
    def type(self) -> str:
        return self.completion.type if self.completion else "info"

    @property
    def has_result(self) -> bool:
        """Whether it was answered with more than that it is done."""
        done = self.completion
        return (
            done is not None
            and done.type == "ok"
            and (self.invocation.f in ANSWERED or done.value != self.invocation.value)
        )

    @property
    def start_ns(self) -> int:
        return self.invocation.t

    @property
    def end_ns(self) -> int | None:
        return self.completion.t if self.completion else None

    @property
    def latency_ns(self) -> int | None:
        """What the store took: the time that the client let pass between attempts is not its own."""
        return max(0, self.completion.t - self.invocation.t - self.completion.waited) if self.completion else None

    @property
    def node(self) -> str:
        return self.completion.node if self.completion else ""

    @property
    def attempt_count(self) -> int:
        return max(1, len(self.completion.attempts)) if self.completion else 1

    @property
    def error(self) -> str:
        """The code of the error, empty for an ok."""
        error = self.completion.error if self.completion else "no completion was recorded"
        return str(error[0] if isinstance(error, list) and error else error or "")


class FaultPhaseRecord(msgspec.Struct, frozen=True):
    """One step of a fault's life with what was seen."""

    phase: str
    at_ns: int
    evidence: dict[str, Any]


class RecordedFault(msgspec.Struct):
    """A fault from request to shown heal, as far as it came."""

    id: str
    family: str
    kind: str
    description: str
    phases: list[FaultPhaseRecord] = []
    resolved: dict[str, Any] = {}

    def phase_time_ns(self, *phases: str) -> int | None:
        """When the first of these phases that was reached was reached."""
        return next((step.at_ns for phase in phases for step in self.phases if step.phase == phase), None)

    @property
    def start_ns(self) -> int:
        return self.phase_time_ns("installed", "requested") or 0

    @property
    def end_ns(self) -> int | None:
        """None: the run ended before the fault did."""
        return self.phase_time_ns("healed", "heal-failed", "refused", "failed", "heal-shown")

    @property
    def took_effect(self) -> bool:
        return self.phase_time_ns("bitten") is not None

    @property
    def recovered(self) -> bool:
        return self.phase_time_ns("heal-shown") is not None

    @property
    def is_confirmed(self) -> bool:
        """Whether it was shown to take effect and to have recovered."""
        return self.took_effect and self.recovered

    def phase_evidence(self, *phases: str) -> dict[str, Any]:
        """What was seen in the first of these phases in which anything was."""
        seen = {step.phase: step.evidence for step in self.phases}
        return next((seen[phase] for phase in phases if seen.get(phase)), {})

    @property
    def display_name(self) -> str:
        """What it was, with its family: `kill leader`, `partition (isolate-leader)`."""
        return self.description if self.family in self.description else f"{self.family} ({self.description})"

    @property
    def nodes(self) -> list[str]:
        """The nodes that the fault acted on; for a cut: those that it touches."""
        for name in ("nodes", "targets", "node"):
            found = self.resolved.get(name)
            if found:
                return [found] if isinstance(found, str) else [str(node) for node in found]
        return sorted({str(node) for edge in self.resolved.get("edges") or [] for node in edge})

    @property
    def blocked_links(self) -> list[tuple[str, str]]:
        """The links over which no node heard another one: from and to."""
        is_cut = self.family == "partition" and self.kind != "clients-cut"
        return [(str(source), str(target)) for source, target in self.resolved.get("edges") or [] if is_cut]


class NodeInterval(msgspec.Struct, frozen=True):
    """A stretch of time of one node; `end` is None where it lasted to the end of the run."""

    node: str
    start_ns: int
    end_ns: int | None
    term: int = 0


class BrokenInvariantAt(msgspec.Struct, frozen=True):
    """The moment (ns from the start of the run) when something that must always hold was seen not to."""

    at_ns: int
    node: str  # "": no single one
    evidence: str
    rule: str = ""  # "": an assertion of the node's own

    @property
    def message(self) -> str:
        """What broke, with the name of the rule."""
        return f"{self.rule}: {self.evidence}" if self.rule else self.evidence


class _Plan(msgspec.Struct):
    """What pages read of a run's plan."""

    build: str | None = None
    nodes: Annotated[int, msgspec.Meta(ge=0, le=1000)] = 0
    seconds: float | None = None
    check_seconds: float = 0.0
    workloads: list[str] = []


class _Facts(msgspec.Struct):
    """What pages read of run.json, all of which may be missing."""

    plan: _Plan | None = None
    build: dict[str, Any] | str | None = None
    outcome: str | None = None
    reasons: list[str] | None = None
    explanation: str | None = None
    workload: list[str] | None = None
    faults: list[str] | None = None
    operations: dict[str, int] | None = None
    floors: list[dict[str, Any]] | None = None
    extended_seconds: float = 0.0
    client_errors: list[ClientError] = []
    crash_points: list[PointSummary] = []
    coverage: SearchCoverage | None = None


class RunFiles(msgspec.Struct):
    """Everything that a page shows of one run."""

    folder: Path
    metadata: dict[str, Any]
    events: list[RecordedEvent]
    operations: list[RecordedOperation]
    faults: list[RecordedFault]
    cluster_events: list[dict[str, Any]]
    checks: list[dict[str, Any]]
    warnings: list[str]
    raft_properties: list[dict[str, Any]] = []  # of consensus, and what was seen of each; an older run has none
    unreached_faults: list[RecordedFault] = []  # faults whose moment did not come

    @property
    def findings(self) -> list[Finding]:
        """Why it has its outcome."""
        return load_stored_findings(self.metadata)

    @property
    def coverage(self) -> CoverageMap | None:
        """What the search had covered after this run, or None if the run was not part of a search."""
        facts = msgspec.convert(self.metadata, _Facts)
        return map_coverage(facts.coverage, facts.crash_points) if facts.coverage else None

    @property
    def client_errors(self) -> list[ClientError]:
        return msgspec.convert(self.metadata.get("client_errors", []), list[ClientError])

    @property
    def end_ns(self) -> int:
        """The last moment that anything was recorded, in nanoseconds."""
        ends = [event.t for event in self.events[-1:]]
        ends += [step.at_ns for fault in self.faults for step in fault.phases]
        ends += [self.broken_invariant.at_ns] if self.broken_invariant else []
        return max([*ends, 1])

    @property
    def nodes(self) -> list[str]:
        """The ids of all nodes, in their natural order."""
        count = (self.metadata.get("plan") or {}).get("nodes") or 0
        named = {f"n{number + 1}" for number in range(count)}
        named |= {str(line["node"]) for line in self.cluster_events if line.get("node")}
        return sorted(named, key=lambda node: (len(node), node))

    @property
    def imported_from(self) -> str:
        """The file from which the history came, if no run of ours made it (`harness/runner/imported_history.py`)."""
        return str(self.metadata.get("history_of") or "")

    @property
    def has_raft_events(self) -> bool:
        """Whether the nodes wrote Raft's events. Pages about other stores have no terms."""
        return any(line.get("kind") == "role" for line in self.cluster_events)

    @property
    def log_clock_start_ns(self) -> int | None:
        """When it began, by the clock of its nodes' logs; None: nobody noted when their lines came."""
        notes = (line["clock"] - line["t"] for line in self.cluster_events if line.get("kind") == LOG_TIMES_START_EVENT)
        return next(notes, None)

    @property
    def invalid_verdict(self) -> dict[str, Any] | None:
        """The verdict on a history that convicts the store, if a checker gave one; of several the worst, which is in the headline."""
        invalid = [check for check in self.checks if check.get("verdict") == "invalid" and "broken" not in check]
        said = next(
            (
                (each.evidence, each.subject)
                for each in sort_root_causes_first(self.findings)
                if each.check == "history"
            ),
            (),
        )
        return max(
            invalid, key=lambda check: [check.get("explanation") in said, check["workload"] in said], default=None
        )

    @property
    def broken_invariant(self) -> BrokenInvariantAt | None:
        """When an invariant broke, a node's own assertion failed or it crashed; None: it is not known, or a history is what convicts."""
        if self.metadata.get("outcome") != "violation" or self.invalid_verdict is not None:
            return None
        crashed = {each.node for each in self.findings if (each.outcome, each.check) == ("violation", "exit")}
        found = [each for line in self.cluster_events if (each := _broken(line, crashed)) is not None]
        return min(found, key=lambda each: each.at_ns, default=None)


def read_run(folder: Path) -> RunFiles:
    """Reads a run folder.

    Raises:
        FileNotFoundError: there is no run.json.
        msgspec.DecodeError: run.json does not say what a run's says (it is written whole, so something else damaged it).
    """
    warnings: list[str] = []
    content = (folder / "run.json").read_bytes()
    msgspec.json.decode(content, type=_Facts)
    run = msgspec.json.decode(content, type=dict[str, Any])
    events = _lines(folder / "history.jsonl", RecordedEvent, warnings)
    checks = _checks(folder / "checks", warnings)
    faults = _faults(_lines(folder / "faults.jsonl", dict[str, Any], warnings))
    cluster = _lines(folder / "cluster.jsonl", dict[str, Any], warnings)
    return RunFiles(
        folder=folder,
        metadata=run,
        events=events,
        operations=paired(events),
        faults=[fault for fault in faults if fault.phase_time_ns("not-reached") is None],
        unreached_faults=[fault for fault in faults if fault.phase_time_ns("not-reached") is not None],
        cluster_events=[line for line in cluster if isinstance(line.get("t"), int)],
        checks=[check for check in checks if check["workload"] not in {PROMISES, DISKS}],
        raft_properties=[promise for check in checks if check["workload"] == PROMISES for promise in check["promises"]],
        warnings=warnings,
    )


def _broken(line: dict[str, Any], crashed: Collection[str]) -> BrokenInvariantAt | None:
    node = str(line.get("node") or "")
    if line.get("kind") == "invariant-broken" and line.get("sentence"):
        (found,) = parse_legacy_reasons([f"safety: {line['sentence']}"])
        return BrokenInvariantAt(line["t"], node, found.evidence, found.rule)
    if line.get("kind") == "process-exited":
        said = next((str(last) for last in line.get("last_lines") or [] if "assertion failed" in str(last)), "")
        said = said or (f"{node} ended by itself (exit {line.get('code')})" if node in crashed else "")
        return BrokenInvariantAt(line["t"], node, said) if said else None
    return None


def _lines(path: Path, kind: type[T], warnings: list[str]) -> list[T]:
    """The lines of a file that are whole; the others are named in `warnings`."""
    decoder, found = msgspec.json.Decoder(kind), []
    for number, line in enumerate(path.read_bytes().split(b"\n") if path.is_file() else (), start=1):
        if line:
            try:
                found.append(decoder.decode(line))
            except JSON_DECODE_ERRORS:
                warnings.append(f"{path.name}, line {number} is incomplete or damaged, and was skipped")
    return found


def _checks(folder: Path, warnings: list[str]) -> list[dict[str, Any]]:
    found = []
    for path in sorted(folder.glob("*.json")):
        try:
            check = msgspec.json.decode(path.read_bytes(), type=dict[str, Any])
        except JSON_DECODE_ERRORS:
            warnings.append(f"checks/{path.name} is incomplete, and was skipped")
            continue
        first = check.get("first_impossible") or {}
        if check.get("key") is None and first.get("f") != "txn":  # one total may be wrong, whatever other keys hold
            check["key"] = first.get("key")
        found.append({"workload": path.stem, **check})
    return found


def paired(events: Iterable[RecordedEvent]) -> list[RecordedOperation]:
    """Operations in the order of their invocations. A completion without an invocation is passed over."""
    operations = []
    open_ones: dict[int | str, RecordedOperation] = {}
    for event in events:
        if event.type == "invoke":
            operation = open_ones[event.process] = RecordedOperation(event)
            operations.append(operation)
        elif event.process in open_ones:
            open_ones.pop(event.process).completion = event
    return operations


def _faults(lines: Iterable[dict[str, Any]]) -> list[RecordedFault]:
    spans: dict[str, RecordedFault] = {}
    for line in lines:
        name = str(line.get("fault", "?"))
        family, kind = str(line.get("family", "")), str(line.get("kind", ""))
        span = spans.setdefault(name, RecordedFault(name, family, kind, kind))
        span.description = str(line.get("says") or span.description)  # later lines know which node was hit
        span.resolved = {**span.resolved, **(line.get("resolved") or {})}
        span.phases.append(
            FaultPhaseRecord(str(line.get("phase", "")), int(line.get("t", 0)), line.get("evidence") or {})
        )
    return sorted(spans.values(), key=lambda span: span.start_ns)


def list_elections(run: RunFiles) -> list[NodeInterval]:
    """Who won which term and when; each lasts until the next one was won. Sorted by time."""
    won = [line for line in run.cluster_events if line.get("kind") == "leader-elected"]
    won.sort(key=lambda line: (line["t"], line.get("term", 0)))
    ends = [line["t"] for line in won[1:]] + [None]
    return [
        NodeInterval(str(line["node"]), line["t"], end, line.get("term", 0))
        for line, end in zip(won, ends, strict=False)
    ]


def leaderships(run: RunFiles) -> list[NodeInterval]:
    """How long each node took itself for the leader: a deposed leader that does not know it yet is still there."""
    spans: list[NodeInterval] = []
    deaths = [NodeInterval(span.node, span.start_ns, span.end_ns) for span in outages(run, "kill")]
    for elected in list_elections(run):
        later = [line["t"] for line in run.cluster_events if _ends(line, elected)]
        later += [
            death.start_ns for death in deaths if death.node == elected.node and death.start_ns >= elected.start_ns
        ]
        spans.append(NodeInterval(elected.node, elected.start_ns, min(later, default=None), elected.term))
    return spans


def _ends(line: dict[str, Any], elected: NodeInterval) -> bool:
    if line.get("node") != elected.node or line["t"] < elected.start_ns:
        return False
    if line.get("kind") == "role":
        return line.get("role") != "leader"
    return line.get("kind") in ENDS_OF_LEADERSHIP and line["t"] > elected.start_ns


def outages(run: RunFiles, family: str) -> list[NodeInterval]:
    """When nodes were down (`kill`), also those that died by themselves, or stood still (`pause`): until a fault's end, or until they died."""
    hit = [
        NodeInterval(node, fault.start_ns, fault.end_ns)
        for fault in run.faults
        if fault.family in (NODE_DOWN_FAMILIES if family == "kill" else {family})
        and fault.phase_time_ns("installed") is not None
        for node in fault.nodes
    ]
    hit += _scripted_outages(run, *SCRIPT_ACTIONS[family])
    if family != "kill":
        deaths = outages(run, "kill")
        return [
            each for span in hit if (each := _until_death(span, deaths)).end_ns is None or each.end_ns > each.start_ns
        ]
    exits, back = (
        [(line["t"], str(line["node"])) for line in run.cluster_events if line.get("kind") == kind]
        for kind in ("process-exited", SERVES_AGAIN)
    )
    return hit + [
        NodeInterval(node, at, min((t for t, each in back if each == node and t > at), default=None))
        for at, node in exits
    ]


def _scripted_outages(run: RunFiles, first_action: str, last_action: str) -> list[NodeInterval]:
    """Returns the outages within faults that are scripts. Such a fault reports each of its steps."""
    steps = [step for fault in (*run.faults, *run.unreached_faults) for step in fault.phases if step.phase == "step"]
    spans = []
    since: dict[str, int] = {}
    for step in sorted(steps, key=lambda step: step.at_ns):
        for node in step.evidence.get("nodes", ()):
            if step.evidence.get("action") == first_action:
                since.setdefault(node, step.at_ns)
            elif step.evidence.get("action") == last_action and node in since:
                spans.append(NodeInterval(node, since.pop(node), step.at_ns))
    return spans + [NodeInterval(node, start, None) for node, start in since.items()]


def _until_death(span: NodeInterval, deaths: Iterable[NodeInterval]) -> NodeInterval:
    """What is left of it; nothing if the node was down when it began."""
    found = [
        each.start_ns
        for each in deaths
        if each.node == span.node and (each.end_ns is None or each.end_ns > span.start_ns)
    ]
    return msgspec.structs.replace(
        span, end_ns=min([*found, *([] if span.end_ns is None else [span.end_ns])], default=None)
    )


def leader_at(run: RunFiles, moment: int) -> NodeInterval | None:
    """The winner of the latest term known at a moment."""
    won = list_elections(run)
    place = bisect_right([span.start_ns for span in won], moment)
    return max(won[:place], key=lambda span: span.term, default=None)


def shorten(value: Any, most: int = 72) -> str:
    """A value for people: JSON, but lists with blanks between their elements, so that lines can be broken there.

    Of a long list the end is kept: what differs is mostly there.
    """
    if not isinstance(value, list):
        text = msgspec.json.encode(value).decode()
        return text if len(text) <= most else text[: most - 1] + "\N{HORIZONTAL ELLIPSIS}"
    items = [shorten(item, most) for item in value]
    text = f"[{' '.join(items)}]"
    if len(text) <= most:
        return text
    head = f"[{len(items)} elements \N{HORIZONTAL ELLIPSIS}"
    tail = ""
    for item in reversed(items):
        if len(head) + len(tail) + len(item) + 2 > most:
            break
        tail = f" {item}{tail}"
    return f"{head}{tail}]"
