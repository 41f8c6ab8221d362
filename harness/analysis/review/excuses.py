"""The rules for crashes: which are explained, which are violations, and which are left for the user to decide.

A *bug report* is a failed assertion or a memory error. An *abort* is a panic or SIGABRT: programs use it to assert, but
also to give up. Any other exit is *plain*. A crash *names* what its whole line says. An error just before it can
name a failed call, a timeout or the clock too, unless the crash gives another reason. It is set aside only on a
recorded fact, never on a word alone, and the first rule that applies decides.

**Explained.** The run can pass, and lists the crash with its *excuse*.

1. The node's files were damaged, or a failpoint was told to crash it. Any crash may follow.
2. The crash matches the adapter's `expected_crashes`, or names the error with which a fault failed a call. Neither
   explains a memory error under a write fault: a store may give up on a full disk, but that one has mishandled it.
3. It is no memory error, and names a timeout while the node's disk hung. No call fails on a hung disk, so only a
   watchdog has a reason to stop.
4. It is no memory error, and the node had not yet served. It names no damaged file, and
   - a peer was unreachable, and it names a failed connection, or is no bug report and names a missing peer, or is a
     plain exit without another reason before the port was open; or
   - an earlier process of the node was running, and it names an address in use, or gives up for a lock that is held.
5. It is no bug report, and the node was being removed. Or a clock was wrong, and it names the clock or a lease.
6. It is a plain exit after a failed call, or under `fails_fast`. An abort that is no panic counts as plain under
   `fails_fast`, since watchdogs end that way. So does that of a worker, which has no last words.
7. It is no memory error or explicit assertion, and at the final shutdown it was only logged, since threads stumble
   there, or it names the interruption.

**Unexplained.** The run is inconclusive, and asks the user to declare or mark the crash. A correct store may do this,
but nothing shows that it had to:

8. Anything but a memory error after a failed call. If memory ran out, that too: even the stack cannot grow.
9. A plain exit at a start or during any fault, and SIGKILL from an unknown sender.
10. An abort under `fails_fast`, about a timeout during a fault, or at a start without peers. On a hung disk, any abort
    that is no panic.
11. An assertion about the clock while a clock was wrong, or about a failed connection at a start.
12. Anything but a memory error or an explicit assertion: at the final shutdown; at a start, if it mentions a peer, a
    lock or a timeout; and in a cluster that never came up, since its command may be wrong.

**Violation.** All the rest: other bug reports and aborts, and exits without a fault. No rule covers a member that keeps
crashing until the end of the run (`exit_findings.py`). Only a measurement blames the machine (`machine_shortages.py`).

For example, after a write has failed with ENOSPC, `panic: write wal: no space left on device` is explained,
`panic: entry 88 was overwritten` is unexplained, and SIGSEGV is a violation. Without a fault, all three are violations.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from enum import Enum, auto
from functools import partial

import msgspec

from splitbrain.harness.analysis.crashes import CrashFacts
from splitbrain.harness.cluster import FINAL_PHASES, Fault, FaultProgress
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.admin.reconfiguration import LEAVING, MEMBERS_UNCHANGED
from splitbrain.harness.faults.catalog import FAULT_TYPES, get_fault_kind
from splitbrain.harness.faults.compound.catalog import COMPOUND, makes_leader_sick
from splitbrain.harness.faults.crashes.point import FAILPOINT
from splitbrain.harness.nodes.crashes.log_scanner import PLAIN_ASSERTION
from splitbrain.harness.nodes.crashes.record import CrashKind
from splitbrain.harness.nodes.error_lines import CONNECTION_ERROR, NETWORK_ERROR
from splitbrain.harness.record.calm_periods import RESTART_DELAY_NS, list_outage_exits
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
MISSING_PEER = re.compile(
    r"quorum|no leader|no peers|\bjoin|connect|unreachable|(not|n't|to) (be )?(reach|resolve)|no such host",
    re.IGNORECASE,
)
LOCK = re.compile(r"\block(ed|file)?\b", re.IGNORECASE)
HELD = re.compile(r"held|in use|exists|another|already|still|acquire|obtain|unavailable|busy|locked", re.IGNORECASE)
ADDRESS_IN_USE = re.compile(r"addr(ess already )?in ?use", re.IGNORECASE)
DAMAGE = re.compile(
    r"corrupt|damaged|checksum|\bcrc|\bgap\b|\b(entry|entries|record|index|segment|snapshot)\b.*\b(missing|lost)\b",
    re.IGNORECASE,
)
FAILED_CONNECTION = re.compile(rf"(?!not connected)(?:{NETWORK_ERROR.pattern})", re.IGNORECASE)  # not of a graph
# A crash that only says that a call has failed, or that it gives up, leaves its reason to the lines before.
RELAYED_ERROR = re.compile(
    r"(cannot|can't|could not|unable to|failed to) (write|persist|save|f?sync|flush|open|create)|giving up"
    r"|fatal assertion|\b(err|errno|rc|ret|res|result|status|ok|success|written)\b|_success\b",
    re.IGNORECASE,
)
GIVING_UP = re.compile(r"giving up|aborting|exiting", re.IGNORECASE)
THREAD_OR_FILE = re.compile(r"thread '.*?'|\S+\.\w+:\d+")
INTERRUPTION = re.compile(r"interrupt|cancel|sigterm", re.IGNORECASE)
PEER = re.compile(r"\bpeers?\b", re.IGNORECASE)
# Conditions, calls and paths: there, `timeout` or `clock` is only a name.
SOURCE_CODE = re.compile(
    r"(?<=Assertion )`[^`']*'|[\w.]+ ?([=!<>]=|[<>]|&&) ?[\w.]+|\S*/\S*\.\w+\S*|\S+\.\w+:\d+|^thread '.*?'"
    r"|(?!socket\.|[\w.]*(Exception|Error)\b)(!|->|\b[a-z]+[._(])[a-z][\w.]*"
)

# The fields of a structured log line that give a cause, and else those with its message
CAUSE_FIELDS = tuple(
    re.compile(rf'\b(?:{names})"?[=:] ?"([^"\\]*[A-Za-z]{{2}}[^"\\]*)')
    for names in ("err|error|error_str|errmsg|cause|reason|expr", "msg|message")
)
LOGGER_PREFIX = re.compile(r"^.*?\b(?:FATAL|PANIC|CRITICAL|SEVERE|ERROR)\b(?:\W+(?:FATAL|ERROR)\b)?\W*(?=\w)")

DECLARED, FAILS_FAST, NO_PEERS, LEFTOVERS = "declared", "fails-fast", "no-peers", "leftovers"
EXCUSES_WITHOUT_FAULT = frozenset({DECLARED, FAILS_FAST, NO_PEERS, LEFTOVERS})
BY_DESIGN = "the store may exit by design (`fails_fast`)"
SHUTDOWN = "the cluster was being shut down"


class Ruling(Enum):
    EXPLAINED = auto()
    UNEXPLAINED = auto()
    VIOLATION = auto()


class Judgment(msgspec.Struct, frozen=True):
    ruling: Ruling
    rule: str = ""
    reason: str = ""  # the excuse, or why an unexplained crash is no violation

    @property
    def excuse(self) -> str | None:
        return self.reason if self.ruling is Ruling.EXPLAINED else None


_excuse = partial(Judgment, Ruling.EXPLAINED)
_doubt = partial(Judgment, Ruling.UNEXPLAINED)
NOT_UP = _doubt("not-up", "the cluster was not up yet")
STARTING = _doubt("starting", "the node was still starting")


def judge_crash(log: RunLog, crash: CrashFacts) -> Judgment:
    setting = _Setting(log, crash)
    finders = _find_excuse_for_any_kind, _find_excuse_for_start, _find_excuse_for_giving_up, _find_doubt
    return next(filter(None, (find(setting, crash) for find in finders)), Judgment(Ruling.VIOLATION))


def advise_on_unexplained_crash(judgment: Judgment, pattern: str) -> list[str]:
    if judgment == NOT_UP:
        return ["check how the adapter starts the store, and that all of it is installed"]
    return [
        f"a correct store may crash like this, since {judgment.reason}; but its message does not name that cause",
        f"if the store does so by design, add {pattern!r} to `expected_crashes` in the adapter",
        "otherwise fix it; in a campaign, `triage` can mark it as known",
    ]


def suggest_pattern(message: str) -> str:
    """Returns a regular expression for the longest constant part of a message's cause, without what a logger adds."""
    texts = next(filter(None, (field.findall(message) for field in CAUSE_FIELDS)), [LOGGER_PREFIX.sub("", message)])
    parts = (part.strip() for text in texts for part in re.split(r"\S*[\d/]\S*", text))
    pattern = replace_special_characters(max(parts, key=len) or message)
    # Only its number tells one such assertion from all others.
    numbered = re.search(rf"{pattern}\D+(\d+)", message) if PLAIN_ASSERTION.fullmatch(pattern) else None
    return f"{pattern}[^0-9]+{numbered[1]}" if numbered else pattern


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

    def lacks_peers(self) -> bool:
        """Returns whether a peer was unreachable: not yet started, down after an exit, or cut off by a fault."""
        crash = self._crash
        if self.is_compose_start or len(self.log.plan.node_ids) == 1:
            return self.is_compose_start
        exits = (each for each in list_outage_exits(self.log) if each.event.node != crash.node)
        has_peer_exited = any(self._since_ns - RESTART_DELAY_NS < each.at_ns <= crash.at_ns for each in exits)
        is_first_start = crash.at_ns < 0 or bool(self.log.nodes.startup_failure)
        return is_first_start or has_peer_exited or any(map(self._cuts_off_peer, self.in_force))

    def _cuts_off_peer(self, fault: Fault) -> bool:
        """Splitbrain does not know what a user's own fault does."""
        fault_type = FAULT_TYPES[fault.family]
        if fault_type.select_edges or fault.family == COMPOUND.name or fault.family in self.log.plan.custom_faults:
            return True
        takes_nodes_out = fault_type.can_cause_outage or fault_type.changes_membership
        return takes_nodes_out and self._list_nodes(fault, "nodes") != {self._crash.node}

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


def _names(crash: CrashFacts, cause: re.Pattern[str], *, or_just_before: bool = False) -> bool:
    texts = crash.message, crash.line, crash.lead_in, *(_list_causing_errors(crash) if or_just_before else ())
    return any(cause.search(text) and cause.search(SOURCE_CODE.sub("", text)) for text in texts)


def _list_causing_errors(crash: CrashFacts) -> Sequence[str]:
    """Returns the errors just before a crash, unless it gives a reason of its own: a broken store logs them too."""
    has_own_reason = crash.is_panic or crash.kind is CrashKind.ASSERTION
    is_relayed = RELAYED_ERROR.search(THREAD_OR_FILE.sub("", crash.message)) or not has_own_reason
    return crash.errors if is_relayed and crash.kind is not CrashKind.MEMORY_ERROR else ()


def _find_excuse_for_any_kind(setting: _Setting, crash: CrashFacts) -> Judgment | None:
    """Applies the rules 1 to 3, and 7."""
    is_damaged = any(FAULT_TYPES[fault.family].damages_files for fault in setting.exposures)
    if is_damaged or crash.node in find_corrupted_nodes(setting.log, crash.at_ns):
        return _excuse("damaged-files", "its files had been damaged")
    for fault in setting.exposures:
        if fault.family == FAILPOINT.name and fault.parameters.get("act") == "crash":
            return _excuse("failpoint", f"a failpoint was set to crash it ({fault.id})")
    has_failed_writes = any(get_fault_kind(fault.family, fault.kind).fails_writes for fault in setting.exposures)
    is_memory_error = crash.kind is CrashKind.MEMORY_ERROR
    if is_memory_error and has_failed_writes:
        return None  # Its log may well quote the failed write, which a pattern below would take for the cause.
    patterns = setting.log.nodes.logs.expected_patterns if setting.log.nodes.logs else ()
    own_texts = crash.message, crash.line, crash.lead_in
    if any(re.search(pattern, text) for pattern in patterns for text in (*own_texts, crash.name)):
        return _excuse(DECLARED, "the adapter expects it (`expected_crashes`)")
    texts = *own_texts, *_list_causing_errors(crash)
    for fault in setting.failed_calls:
        if any(map(FAULT_TYPES[fault.family].call_error.search, texts)):
            return _excuse(*_describe_failed_calls(fault))
    if setting.hung_disks and not is_memory_error and _names(crash, TIMEOUT, or_just_before=True):
        return _excuse(*_describe_hung_disk(setting))
    is_stumble = crash.is_only_logged or INTERRUPTION.search(crash.message)
    return _excuse("shutdown", SHUTDOWN) if crash.is_at_shutdown and not crash.is_certain_bug and is_stumble else None


def _find_excuse_for_start(setting: _Setting, crash: CrashFacts) -> Judgment | None:
    """Applies rule 4."""
    if not crash.is_starting or crash.kind is CrashKind.MEMORY_ERROR or _names(crash, DAMAGE):
        return None
    has_given_up = _has_given_up(crash)
    names_peers = _names(crash, CONNECTION_ERROR) or (has_given_up and _names(crash, MISSING_PEER))
    # In a Compose project, a service fails in any way until those that it needs are up.
    has_other_reason = crash.message and not GIVING_UP.search(crash.message) and not setting.is_compose_start
    is_silent = not (crash.has_served or has_other_reason)
    is_plain_failure = has_given_up and crash.is_plain and (is_silent or _may_name_obstacle(crash))
    if (names_peers or is_plain_failure) and setting.lacks_peers():
        return _excuse(NO_PEERS, "the node could not start while a peer was unreachable")
    is_restart = crash.at_ns > 0 and not setting.log.nodes.startup_failure
    names_lock = _names(crash, LOCK) and _names(crash, HELD) and has_given_up and not crash.is_panic
    if is_restart and (names_lock or _names(crash, ADDRESS_IN_USE)):
        return _excuse(LEFTOVERS, "its earlier process may still have held a lock or an address")
    return None


def _has_given_up(crash: CrashFacts) -> bool:
    """A process that got SIGKILL has not, whatever its last words were."""
    return crash.kind in {CrashKind.DELIBERATE_EXIT, CrashKind.ABORT} and not crash.is_killed


def _may_name_obstacle(crash: CrashFacts) -> bool:
    """A bug's message may mention a peer or a timeout too."""
    return any(_names(crash, obstacle) for obstacle in (MISSING_PEER, LOCK, PEER, NETWORK_ERROR))


def _find_excuse_for_giving_up(setting: _Setting, crash: CrashFacts) -> Judgment | None:
    """Applies the rules 5 and 6."""
    if not _has_given_up(crash):
        return None
    if fault := setting.find_removal():
        return _excuse("removal", f"it was being removed from the cluster ({fault.id})")
    # An abort that merely mentions a lease may report a bug of leases, which clock faults are meant to find.
    names_clock = _names(crash, CLOCK, or_just_before=True) or (crash.is_plain and _names(crash, LEASE))
    if names_clock and (clock := setting.describe_wrong_clock()):
        return _excuse("clock", clock)
    if crash.is_plain and setting.failed_calls:
        return _excuse(*_describe_failed_calls(setting.failed_calls[0]))
    return _excuse(FAILS_FAST, BY_DESIGN) if crash.fails_fast and (crash.is_plain or not crash.is_panic) else None


def _find_doubt(setting: _Setting, crash: CrashFacts) -> Judgment | None:
    """Applies the rules 8 to 12."""
    for fault in setting.failed_calls:
        if crash.kind is not CrashKind.MEMORY_ERROR or FAULT_TYPES[fault.family].exhausts_memory:
            return _doubt(*_describe_failed_calls(fault))
    if crash.is_killed:
        return _doubt("sigkill", "another program may have sent SIGKILL")
    if not crash.is_certain_bug and (setting.log.nodes.startup_failure or setting.is_compose_start):
        return NOT_UP
    if not crash.is_certain_bug and crash.is_at_shutdown:
        return _doubt("shutdown", SHUTDOWN)
    # Assertions often mention peers or locks, so only a network error casts doubt on an explicit one.
    may_have_waited = _names(crash, FAILED_CONNECTION) if crash.is_certain_bug else _may_name_obstacle(crash)
    if crash.is_starting and may_have_waited and crash.kind is not CrashKind.MEMORY_ERROR:
        return STARTING
    if crash.kind is CrashKind.ASSERTION and _names(crash, CLOCK) and (clock := setting.describe_wrong_clock()):
        return _doubt("clock", clock)
    return _find_doubt_about_giving_up(setting, crash) if _has_given_up(crash) else None


def _find_doubt_about_giving_up(setting: _Setting, crash: CrashFacts) -> Judgment | None:
    if crash.fails_fast:
        return _doubt(FAILS_FAST, BY_DESIGN)
    if not crash.has_served and (crash.is_plain or setting.lacks_peers()):
        return STARTING
    if setting.hung_disks and not crash.is_panic:
        return _doubt(*_describe_hung_disk(setting))
    if not crash.is_plain and not _names(crash, TIMEOUT):
        return None
    if setting.in_force:
        return _doubt("fault-in-force", f"a fault was in force ({setting.in_force[-1].id})")
    return _doubt("clock", clock) if (clock := setting.describe_wrong_clock()) else None


def _describe_failed_calls(fault: Fault) -> tuple[str, str]:
    return "failed-calls", f"a fault was set to fail its calls ({fault.id})"


def _describe_hung_disk(setting: _Setting) -> tuple[str, str]:
    return "hung-disk", f"its disk hung ({setting.hung_disks[0].id})"
