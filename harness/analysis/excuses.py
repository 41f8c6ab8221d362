"""The rules for crashes: which are explained, which are violations, and which are left for the user to decide.

A *crash* is an exit that Splitbrain did not ask for, or an error report in a log, of any process of a node. A *bug
report* is a failed assertion or a memory error. An *abort* is a panic or SIGABRT: programs use it to assert, but also
to give up. Any other exit is *plain*. A crash is set aside only on evidence, and the first rule that applies decides.

**Explained.** The run can pass, and lists the crash with its *excuse*.

1. The node's files were damaged, or a failpoint was told to crash it. Any crash may follow.
2. The crash matches the adapter's `expected_crashes`, or names the error with which a fault failed a call. Neither
   explains a memory error under a write fault: a store may give up on a full disk, but that one has mishandled it.
   Only a fatal line counts as part of a panic or an assertion, since a broken store logs the error too.
3. It is no memory error, and names a timeout while the node's disk hung, or a failed connection at a start.
   No call fails on a hung disk, so only a watchdog has a reason to stop.
4. It is no bug report, and
   - the node was being removed; or
   - it names the clock or a lease, and a clock was wrong; or
   - the node was starting, and it names a missing peer or a lock. For an abort, a peer must really have been missing.
5. It is a plain exit after a failed call, at a start without peers, or under `fails_fast`. An abort that is no panic
   counts as plain under `fails_fast`, since watchdogs end that way. So does that of a worker, which has no last words.
6. It is no memory error or explicit assertion, and at the final shutdown it was only logged, since threads stumble
   there, or it names the interruption.

**Unexplained.** The run is inconclusive, and asks the user to declare or mark the crash. A correct store may do this,
but nothing shows that it had to:

7. Anything but a memory error after a failed call. If memory ran out, that too: even the stack cannot grow.
8. A plain exit at a start or during any fault, and SIGKILL from an unknown sender.
9. An abort under `fails_fast`, about a timeout during a fault, or at a start without peers. On a hung disk, any abort
   that is no panic.
10. An assertion about the clock while a clock was wrong, or about a timeout at a start.
11. Anything but a memory error or an explicit assertion: at the final shutdown; at a start, if it mentions a peer, a
    lock or a timeout; and in a cluster that never came up, since its command may be wrong.

**Violation.** All the rest: other bug reports and aborts, and exits without a fault. No rule covers a member that keeps
crashing until the end of the run (`exit_findings.py`). Only a measurement blames the machine (`machine_shortages.py`).

For example, after a write has failed with ENOSPC, `panic: write wal: no space left on device` is explained,
`panic: entry 88 was overwritten` is unexplained, and SIGSEGV is a violation. Without a fault, all three are violations.
"""

from __future__ import annotations

import re
import signal
from collections.abc import Sequence
from enum import Enum, auto

import msgspec

from splitbrain.harness.cluster import FINAL_PHASES, Fault, FaultProgress
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.admin.reconfiguration import LEAVING, MEMBERS_UNCHANGED
from splitbrain.harness.faults.catalog import FAULT_TYPES, get_fault_kind
from splitbrain.harness.faults.compound.catalog import makes_leader_sick
from splitbrain.harness.faults.crashes.point import FAILPOINT
from splitbrain.harness.nodes.crash_kinds import FAILED_ASSERTION
from splitbrain.harness.nodes.crashes.record import CrashKind
from splitbrain.harness.nodes.error_lines import CONNECTION_ERROR, CRASH_LINE, NETWORK_ERROR
from splitbrain.harness.record.fault_history import find_removed_nodes, is_clock_fault
from splitbrain.harness.record.file_damage import find_corrupted_nodes
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.units import SECOND

# For how long a fault still counts after its end. For example, resetting a clock is another jump.
EXCUSE_GRACE_NS = 2 * SECOND

CLOCK = re.compile(
    r"(?<!vector )(?<!logical )clock|skew|drift|systemtime|\btime (\w+ ){0,3}(backward|future|jump)"
    r"|^(?=.*\blease\b).*(\blost|expired|renew|is stale|timed out)",
    re.IGNORECASE,
)
LEASE = re.compile(r"\blease", re.IGNORECASE)
TIMEOUT = re.compile(
    r"watchdog|timed?.?out|deadline|elapsed|\bstall|\bhung\b|\bstuck\b|too long|no progress|\b\d[\d.]* ?(ms|s|sec\w*)\b"
    r"|\blease\b.*(lost|expired)|lost.*\blease\b",
    re.IGNORECASE,
)
START_OBSTACLE = re.compile(
    r"quorum|no leader|no peers|\bjoin|connect|\breach|resolve|no such host|\block(ed|file)?\b", re.IGNORECASE
)
INTERRUPTION = re.compile(r"interrupt|cancel|sigterm", re.IGNORECASE)
PEER = re.compile(r"\bpeers?\b", re.IGNORECASE)
# Conditions, calls and paths: there, `timeout` or `clock` is only a name.
SOURCE_CODE = re.compile(
    r"(?<=Assertion )`[^`']*'|[\w.]+ ?([=!<>]=|[<>]|&&) ?[\w.]+|\S*/\S*\.\w+\S*|\S+\.\w+:\d+|^thread '.*?'"
    r"|(?!socket\.|[\w.]*(Exception|Error)\b)(!|->|\b[a-z]+[._(])[a-z][\w.]*"
)

DECLARED = "the adapter expects it (`expected_crashes`)"
FAILS_FAST = "the store may exit by design (`fails_fast`)"
FAILED_START = "the node could not start without its peers or a lock"
EXCUSES_WITHOUT_FAULT = frozenset({DECLARED, FAILS_FAST, FAILED_START})


class Ruling(Enum):
    EXPLAINED = auto()
    UNEXPLAINED = auto()
    VIOLATION = auto()


class Judgment(msgspec.Struct, frozen=True):
    ruling: Ruling
    reason: str = ""  # the excuse, or why an unexplained crash is no violation

    @property
    def excuse(self) -> str | None:
        return self.reason if self.ruling is Ruling.EXPLAINED else None


class CrashFacts(msgspec.Struct, frozen=True, kw_only=True):
    node: str
    at_ns: int
    kind: CrashKind
    message: str
    name: str = ""  # its signature, without the check
    name_in_1_2: str = ""
    lead_in: str = ""  # the lines before the message that belong to the crash
    exit_signal: int | None = None
    is_only_logged: bool = False
    is_worker: bool = False  # The node has outlived this process.
    has_served: bool = True
    is_starting: bool = False  # It has served for a moment at most.
    is_at_shutdown: bool = False
    fails_fast: bool = False
    # The faults that have made calls of this process fail or hang. Another name is the start of a Compose project.
    exposed_to: Sequence[str] = ()

    @property
    def is_plain(self) -> bool:
        return self.kind is CrashKind.DELIBERATE_EXIT or (self.is_worker and self.kind is CrashKind.ABORT)

    @property
    def is_panic(self) -> bool:
        return self.is_only_logged or bool(CRASH_LINE.search(self.message))

    @property
    def is_certain_bug(self) -> bool:
        """A language's own check, such as Python's `KeyError`, also fails for a wrong setting or during a teardown."""
        is_explicit_assertion = self.kind is CrashKind.ASSERTION and FAILED_ASSERTION.search(self.message)
        return self.kind is CrashKind.MEMORY_ERROR or bool(is_explicit_assertion)

    @property
    def may_name_obstacle(self) -> bool:
        """A bug's message may mention a peer or a timeout too."""
        return any(map(self.names, (START_OBSTACLE, PEER, NETWORK_ERROR)))

    def names(self, cause: re.Pattern[str]) -> bool:
        return any(cause.search(SOURCE_CODE.sub("", text)) for text in (self.message, self.lead_in))


def judge_crash(log: RunLog, crash: CrashFacts) -> Judgment:
    setting = _Setting(log, crash)
    if excuse := _find_excuse_for_any_kind(setting, crash) or _find_excuse_for_giving_up(setting, crash):
        return Judgment(Ruling.EXPLAINED, excuse)
    if doubt := _find_doubt(setting, crash):
        return Judgment(Ruling.UNEXPLAINED, doubt)
    return Judgment(Ruling.VIOLATION)


def advise_on_unexplained_crash(judgment: Judgment, pattern: str) -> list[str]:
    return [
        f"a correct store may crash like this, since {judgment.reason}; but its message does not name that cause",
        f"if the store does so by design, add {pattern!r} to `expected_crashes` in the adapter",
        "otherwise fix it; in a campaign, `triage` can mark it as known",
    ]


def suggest_pattern(message: str) -> str:
    """Returns a regular expression for the longest constant part of a message."""
    return replace_special_characters(max(re.split(r"\S*[\d/]\S*", message), key=len).strip() or message)


def replace_special_characters(text: str) -> str:
    """A wildcard is easier to read than an escaped character."""
    return re.sub(r"[\\.^$*+?{}\[\]|()]", ".", text)


class _Setting:
    """What had been done to the node and its cluster at the time of a crash."""

    def __init__(self, log: RunLog, crash: CrashFacts) -> None:
        self.log = log
        self._crash = crash
        self._since_ns = crash.at_ns - round(EXCUSE_GRACE_NS * log.time_scale)
        self._steps: dict[str, list[FaultProgress]] = {}
        for step in log.faults.steps:
            if step.at <= crash.at_ns:
                self._steps.setdefault(step.fault, []).append(step)
        self.in_force = [fault for fault in log.schedule if self._is_in_force(self._steps.get(fault.id, ()))]
        self.exposures = [fault for fault in log.schedule if fault.id in crash.exposed_to]
        self.hung_disks = [fault for fault in self.exposures if makes_leader_sick(fault)]
        self.failed_calls = [fault for fault in self.exposures if fault not in self.hung_disks]
        self.is_compose_start = len(self.exposures) < len(crash.exposed_to)

    def _is_in_force(self, steps: Sequence[FaultProgress]) -> bool:
        if any(step.phase in FINAL_PHASES for step in steps):
            return any(step.phase == FaultPhase.HEALED and step.at > self._since_ns for step in steps)
        return bool(steps)

    def _list_nodes(self, fault: Fault, field: str) -> set[str]:
        return {node for step in self._steps.get(fault.id, ()) for node in step.resolved.get(field, ())}

    def may_lack_peers(self) -> bool:
        """A fault that has only killed this node leaves its peers alone."""
        return self.is_compose_start or any(
            len(self.log.plan.node_ids) > 1
            and (self._list_nodes(fault, "nodes") != {self._crash.node} or not FAULT_TYPES[fault.family].kills_nodes)
            for fault in self.in_force
        )

    def find_removal(self) -> Fault | None:
        # If the cluster has made no change of its members, no node had a reason to leave.
        refused = {step.fault for step in self.log.faults.steps if step.evidence.get(MEMBERS_UNCHANGED)}
        for fault in self.log.schedule:
            removed = find_removed_nodes(self._steps.get(fault.id, ()))
            if fault in self.in_force:
                removed |= self._list_nodes(fault, LEAVING)
                if FAULT_TYPES[fault.family].changes_membership:
                    removed |= self._list_nodes(fault, "nodes")
            if self._crash.node in removed and fault.id not in refused:
                return fault
        return None

    def describe_wrong_clock(self) -> str | None:
        if fault := next(filter(is_clock_fault, self.in_force), None):
            return f"a clock was wrong ({fault.id})"
        steps = self.log.machine.clock_steps
        if any(step.after_ns <= self._crash.at_ns and step.at_ns > self._since_ns for step in steps):
            return "the host's clock had stepped"
        return None


def _find_excuse_for_any_kind(setting: _Setting, crash: CrashFacts) -> str | None:
    """Applies the rules 1 to 3, and 6."""
    is_damaged = any(FAULT_TYPES[fault.family].damages_files for fault in setting.exposures)
    if is_damaged or crash.node in find_corrupted_nodes(setting.log, crash.at_ns):
        return "its files had been damaged"
    for fault in setting.exposures:
        if fault.family == FAILPOINT.name and fault.parameters.get("act") == "crash":
            return f"a failpoint was set to crash it ({fault.id})"
    has_failed_writes = any(get_fault_kind(fault.family, fault.kind).fails_writes for fault in setting.exposures)
    if crash.kind is CrashKind.MEMORY_ERROR and has_failed_writes:
        return None  # Its log may well quote the failed write, which a pattern below would take for the cause.
    patterns = setting.log.nodes.logs.expected_patterns if setting.log.nodes.logs else ()
    texts = crash.message, crash.lead_in, crash.name, crash.name_in_1_2  # Patterns may date from that release.
    if any(re.search(pattern, text) for pattern in patterns for text in texts):
        return DECLARED
    for fault in setting.failed_calls:
        if FAULT_TYPES[fault.family].call_error.search(f"{crash.lead_in}\n{crash.message}"):
            return _describe_failed_calls(fault)
    if setting.hung_disks and crash.kind is not CrashKind.MEMORY_ERROR and crash.names(TIMEOUT):
        return f"its disk hung ({setting.hung_disks[0].id})"
    if crash.is_starting and crash.kind is not CrashKind.MEMORY_ERROR and crash.names(CONNECTION_ERROR):
        return FAILED_START
    if (
        crash.is_at_shutdown
        and not crash.is_certain_bug
        and (crash.is_only_logged or INTERRUPTION.search(crash.message))
    ):
        return "the cluster was being shut down"
    return None


def _find_excuse_for_giving_up(setting: _Setting, crash: CrashFacts) -> str | None:
    """Applies the rules 4 and 5. A process that got SIGKILL has not given up, whatever its last words were."""
    if crash.kind not in {CrashKind.DELIBERATE_EXIT, CrashKind.ABORT} or crash.exit_signal == signal.SIGKILL:
        return None
    if fault := setting.find_removal():
        return f"it was being removed from the cluster ({fault.id})"
    # An abort that merely mentions a lease may report a bug of leases, which clock faults are meant to find.
    if (crash.names(CLOCK) or (crash.is_plain and crash.names(LEASE))) and (clock := setting.describe_wrong_clock()):
        return clock
    if crash.is_plain and setting.failed_calls:
        return _describe_failed_calls(setting.failed_calls[0])
    if crash.is_starting and crash.is_plain and crash.may_name_obstacle:
        return FAILED_START
    if crash.is_starting and crash.names(START_OBSTACLE) and setting.may_lack_peers():
        return FAILED_START
    if crash.is_plain and not crash.has_served and setting.may_lack_peers():
        return FAILED_START
    if crash.fails_fast and (crash.is_plain or not crash.is_panic):
        return FAILS_FAST
    return None


def _find_doubt(setting: _Setting, crash: CrashFacts) -> str | None:
    """Applies the rules 7 to 11."""
    for fault in setting.failed_calls:
        if crash.kind is not CrashKind.MEMORY_ERROR or FAULT_TYPES[fault.family].exhausts_memory:
            return _describe_failed_calls(fault)
    if crash.exit_signal == signal.SIGKILL:
        return "another program may have sent SIGKILL"
    if not crash.is_certain_bug and (setting.log.nodes.startup_failure or setting.is_compose_start):
        return "the cluster was not up yet"
    if not crash.is_certain_bug and crash.is_at_shutdown:
        return "the cluster was being shut down"
    # Assertions often mention peers or locks, so only a network error casts doubt on an explicit one.
    may_have_waited = crash.names(NETWORK_ERROR) if crash.is_certain_bug else crash.may_name_obstacle
    if crash.is_starting and may_have_waited and crash.kind is not CrashKind.MEMORY_ERROR:
        return "the node was still starting"
    if crash.kind is CrashKind.ASSERTION and crash.names(CLOCK):
        return setting.describe_wrong_clock()
    if crash.kind in {CrashKind.DELIBERATE_EXIT, CrashKind.ABORT}:
        return _find_doubt_about_giving_up(setting, crash)
    return None


def _find_doubt_about_giving_up(setting: _Setting, crash: CrashFacts) -> str | None:
    if crash.fails_fast:
        return FAILS_FAST
    if not crash.has_served and (crash.is_plain or setting.may_lack_peers()):
        return "the node was still starting"
    if setting.hung_disks and not crash.is_panic:
        return f"its disk hung ({setting.hung_disks[0].id})"
    if not crash.is_plain and not crash.names(TIMEOUT):
        return None
    return f"a fault was in force ({setting.in_force[-1].id})" if setting.in_force else setting.describe_wrong_clock()


def _describe_failed_calls(fault: Fault) -> str:
    return f"a fault was set to fail its calls ({fault.id})"
