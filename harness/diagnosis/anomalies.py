"""Lists the anomalies, with one record for each.

An anomaly is *undecided* if the history leaves open what happened: a response that lacks an update may be a stale read
or a loss. It is a *sign* of another anomaly if a bug that gives the other one also gives this one by chance, and if it
shows nothing worse. So `stale-or-lost` is a sign of a loss, but not of a stale read.
"""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from splitbrain.checker import rules
from splitbrain.checker.leases import anomalies as lease
from splitbrain.checker.ordered import anomalies as ordered
from splitbrain.checker.watches import anomalies as watch
from splitbrain.harness.diagnosis.node_roles import RESTARTED

# Two transactions read the same version of a key, and both update it. Elle calls this a "lost update", but Splitbrain
# reserves that name for data that the store has lost.
MISSED_UPDATE = "missed-update"
AFTER_CRASH = "after-crash"  # the detail of a loss, if a node went down between the update and the wrong response
LAG = "lag"  # the detail of replicas that differ, if some are only behind
REMOVED_TWICE = "or-lost-removal"  # the detail of an element that came out of a queue twice
CAS_REQUESTS = ("put:if-value", "put:if-version", "transaction:if-value", "transaction:if-version")
EXTRA_UPDATES = (rules.REFUSED, rules.TWICE)
AMBIGUOUS_REVISIONS = (ordered.REVISION_REUSED, watch.DIVERGED)
RULES_OF_REVISIONS = (*AMBIGUOUS_REVISIONS, ordered.REVISION_WENT_BACK, ordered.WRONG_VERSION)


class AnomalyType(msgspec.Struct, frozen=True):
    name: str  # a rule or a check, with a detail if that changes the meaning
    phrase: str = ""
    signed_as: str = ""  # its name in signatures, if one bug breaks this rule or that one by chance
    ranked_as: str = ""  # the rule whose severity it has, if that is not its own
    sign_of: tuple[str, ...] = ()  # the likeliest first
    may_be: tuple[str, ...] = ()  # what else it may turn out to be
    follows_from: tuple[str, ...] = ()  # what can explain it within a run, if evidence links the two
    shows_as: tuple[str, ...] = ()  # the rules or checks that notice it if its simulated run is replayed on real nodes
    is_damage: bool = False  # The data stays wrong.
    dates_from_update: bool = False  # Only what had shown before the update was sent can explain it.
    is_wrong_read: bool = False  # A single read is wrong, in the first transaction of the counterexample.
    shows_name: bool = True  # Messages add the name to the phrase, so that it can be looked up.

    @property
    def canonical_name(self) -> str:
        return self.signed_as or self.name

    @property
    def is_undecided(self) -> bool:
        return bool(self.sign_of or self.may_be)

    @property
    def severity(self) -> int:
        """Lower is worse."""
        return rules.severity(self.ranked_as or self.name.partition("/")[0])


_DAMAGE = (rules.LOST, rules.DIVERGED)
_TWO_STATES = (rules.DIVERGED, *AMBIGUOUS_REVISIONS)
_WRONG_STATE = (rules.LOST, *_TWO_STATES, rules.VANISHED, ordered.REVISION_WENT_BACK)
_MISSING_VALUE = (*_DAMAGE, rules.VANISHED, rules.STALE_OR_LOST)
_MISSING_REVISION = (*_WRONG_STATE, rules.STALE_OR_LOST)  # for what may also rest on versions
_IGNORED_CAS = tuple(f"{ordered.CONDITION_IGNORED}/{request}" for request in CAS_REQUESTS)
_CONDITIONAL_PUTS = (*CAS_REQUESTS, "put:if-absent", "put:if-exists", "transaction:if-absent", "transaction:if-exists")

_OF_ANY_WORKLOAD = (
    AnomalyType(
        rules.LOST, "an update was lost", is_damage=True, dates_from_update=True, follows_from=(rules.DIVERGED,)
    ),
    AnomalyType(
        f"{rules.LOST}/{AFTER_CRASH}",
        "an update was lost after a node had gone down",
        is_damage=True,
        follows_from=(rules.DIVERGED,),
    ),
    AnomalyType(rules.LOST_WRITE, signed_as=rules.LOST, is_damage=True),  # in transactions and logs
    AnomalyType("lost", signed_as=rules.LOST, is_damage=True),  # in sets and queues
    # The checker ranks a divergence low, because it reveals no cause.
    AnomalyType(
        rules.DIVERGED, "the nodes diverged", ranked_as=rules.INVENTED, is_damage=True, follows_from=(rules.LOST,)
    ),
    AnomalyType(
        rules.VANISHED,
        "an unacknowledged update was read, and then vanished",
        sign_of=(rules.LOST,),
        is_damage=True,
        follows_from=_DAMAGE,
    ),
    AnomalyType(rules.STALE, "a stale read", follows_from=(rules.STALE, rules.LOST, *_TWO_STATES)),
    AnomalyType(
        rules.STALE_OR_LOST,
        "a stale read or a lost update",
        sign_of=_DAMAGE,
        may_be=(rules.STALE,),
        follows_from=(*_WRONG_STATE, rules.STALE, *EXTRA_UPDATES),
    ),
    AnomalyType(
        rules.REPLACED_TWICE,
        "a value was replaced twice",
        sign_of=_IGNORED_CAS,
        may_be=_DAMAGE,
        follows_from=(*_MISSING_REVISION, *EXTRA_UPDATES),
    ),
    AnomalyType(
        f"{rules.REPLACED_TWICE}/{AFTER_CRASH}",
        sign_of=(*_DAMAGE, *_IGNORED_CAS),
        follows_from=(*_MISSING_REVISION, *EXTRA_UPDATES),
    ),
    AnomalyType(
        rules.NO_ORDER,
        "responses that contradict each other in every order of the operations",
        sign_of=_IGNORED_CAS,
        may_be=_DAMAGE,
        follows_from=(*_MISSING_REVISION, *EXTRA_UPDATES),
    ),
    AnomalyType(MISSED_UPDATE, "a transaction that missed what another one did", follows_from=_MISSING_REVISION),
    AnomalyType(rules.REFUSED, "an update that was refused took effect"),
    AnomalyType(rules.TWICE, "an update took effect twice"),
    AnomalyType(
        f"{rules.TWICE}/{REMOVED_TWICE}",
        "an element came out twice: a lost removal, or a duplicated insertion",
        sign_of=(rules.LOST,),
        follows_from=_MISSING_REVISION,
    ),
    AnomalyType(
        rules.REORDERED, "two clients saw the same updates in different orders", follows_from=_MISSING_REVISION
    ),
    AnomalyType(rules.INVENTED, "a value that nobody had written"),
    AnomalyType(rules.EARLY, "a value was read before it was written"),
    AnomalyType(rules.ABSURD, "a response that is impossible in any state"),
    AnomalyType(
        rules.WRONG_SUM,
        "a counter had a wrong sum",
        may_be=(rules.STALE, rules.LOST, rules.TWICE, rules.REFUSED),
        follows_from=_MISSING_VALUE,
    ),
    AnomalyType(rules.OUT_OF_ORDER, "elements came out in the wrong order", follows_from=_MISSING_VALUE),
    AnomalyType(
        rules.FOUND_NOTHING, "a queue or stack seemed empty although it held an element", follows_from=_MISSING_VALUE
    ),
    AnomalyType(rules.HELD_BY_TWO, "two clients held a lock at once", follows_from=_MISSING_VALUE),
    AnomalyType(rules.NOT_HELD, follows_from=_MISSING_VALUE),
    AnomalyType(rules.NOT_GREATER, follows_from=_MISSING_VALUE),
    AnomalyType(rules.BROKEN_INVARIANT),
    AnomalyType("bank", "money was made or lost"),
)
_OF_NODES = (
    AnomalyType("exit", "a node exited unexpectedly"),
    AnomalyType("assertion", "an assertion of a node failed"),
    AnomalyType("log", "a node logged an error"),
    AnomalyType("property", "a node broke a property", shows_name=False),
    AnomalyType(
        "replicas",
        "the replicas differ",
        sign_of=(rules.DIVERGED,),
        follows_from=(*_DAMAGE, rules.VANISHED, *EXTRA_UPDATES),
    ),
    AnomalyType(
        f"replicas/{LAG}",
        "a replica lagged behind, and did not catch up",
        may_be=(rules.DIVERGED,),
        follows_from=(*_DAMAGE, rules.VANISHED, *EXTRA_UPDATES),
    ),
    AnomalyType("liveness", "the cluster did not recover after the faults were healed"),
    AnomalyType("liveness/reads/all", "the cluster served no reads"),
    AnomalyType("liveness/reads/node", "a node served no reads"),
    AnomalyType("liveness/reads/key", "a key could no longer be read"),
    AnomalyType("liveness/first-start", "the cluster did not come up after a crash in its first start"),
    AnomalyType("liveness/outage/without-leader", "no update succeeded while the leader was out"),
    AnomalyType("liveness/outage/without-follower", "no update succeeded while a follower was out"),
    AnomalyType("liveness/outage/without-node", "no update succeeded while a minority was out"),
    AnomalyType("liveness/outage/reads", "a node served no reads while another was out"),
    AnomalyType("liveness/outage/updates", "a node served no updates while another was out"),
    AnomalyType("liveness/outage/collapse", "the service all but stopped while a minority was out"),
    AnomalyType("liveness/outage/hung-disk", "no update succeeded while the leader's disk hung"),
    AnomalyType("liveness/outage/deaf-leader", "no update succeeded while the leader could send but not receive"),
    AnomalyType("liveness/slow", "the cluster recovered too slowly"),
    AnomalyType("liveness/node/reads", "a node kept failing reads that it had served before"),
    AnomalyType("liveness/node/updates", "a node kept failing updates that it had served before"),
    AnomalyType("liveness/operation", "one kind of operation kept failing more often than before"),
    AnomalyType("liveness/key", "a key could no longer be updated"),
    AnomalyType("liveness/down", "a member stayed down"),
    AnomalyType("liveness/recovery", "the cluster did not recover from a fault"),
    AnomalyType("liveness/restart", "reads lagged after the final restart"),
    AnomalyType("liveness/start", "the cluster did not come up"),
    AnomalyType("liveness/time-limit", "the run did not end within its time limit"),
    AnomalyType("liveness/responses", "the adapter could not read the store's responses"),
    AnomalyType("liveness/load", "most requests failed from the start"),
    AnomalyType("liveness/under-faults", "the store served hardly anything under its faults"),
    AnomalyType("liveness/failover", "an absent leader was not replaced"),
    AnomalyType("liveness/growth", "the nodes used more and more memory or disk space"),
    AnomalyType("liveness/growth/memory", "a node took more and more memory, until the run was stopped"),
    AnomalyType("liveness/growth/disk", "a node took more and more disk space, until the run was stopped"),
    AnomalyType("liveness/growth/processes", "a node started more and more processes, until the run was stopped"),
    AnomalyType("liveness/shared-files", "the responses were wrong, but a node had files of other programs or runs"),
    *(AnomalyType(f"liveness/{step}", shows_as=("liveness",)) for step in ("election", "commit", "converge")),
    AnomalyType(f"liveness/{lease.NEVER_EXPIRED}", "a key was still there long after its time was up"),
)
_VISIBLE_TO_CLIENTS = (
    *("election-safety", "one-vote-a-term", "up-to-date-vote", "vote-quorum"),
    *("leader-append-only", "leader-completeness", "log-matching", "state-machine-safety", "commit-on-quorum"),
    *("promise-kept", "read-safety", "same-state", "exactly-once", "rot-noticed"),
)
_OF_RAFT = (
    *(AnomalyType(invariant, shows_as=(invariant, "history")) for invariant in _VISIBLE_TO_CLIENTS),
    AnomalyType("prevote-quorum", signed_as="vote-quorum"),
    # Only the simulator sees the nodes' memory and disks.
    AnomalyType("match-is-true", shows_as=("commit-on-quorum", "history")),
    AnomalyType("release-order", shows_as=("promise-kept", "history")),
)
_OF_TRANSACTIONS = (
    # A transaction may abort at the node that responds, commit at a diverged one, and be tried again.
    AnomalyType("duplicate-elements", "a read returned an element twice", is_wrong_read=True, follows_from=_TWO_STATES),
    AnomalyType("garbage-read", "a read returned a value that no transaction wrote", is_wrong_read=True),
    AnomalyType(
        "G1a", "a read returned a write of an aborted transaction", is_wrong_read=True, follows_from=_TWO_STATES
    ),
    AnomalyType("G1b", "a read returned an intermediate state of another transaction", is_wrong_read=True),
    AnomalyType("internal", "a read contradicted an earlier step of its transaction", is_wrong_read=True),
    AnomalyType("missed-own-write", "a transaction did not see its own write", is_wrong_read=True),
    AnomalyType("future-read", "a transaction read what it wrote only later", is_wrong_read=True),
    AnomalyType("dirty-update", "a committed update built on an aborted one", follows_from=_TWO_STATES),
    AnomalyType(
        "incompatible-order",
        "two reads disagree on the order of a list",
        may_be=_DAMAGE,
        follows_from=_MISSING_REVISION,
    ),
    AnomalyType("cyclic-versions", "the values of a key fit no single order", follows_from=_MISSING_REVISION),
    AnomalyType("G0", "the writes of some transactions fit no order", follows_from=_MISSING_REVISION),
    AnomalyType(
        "G1c",
        "the reads and writes of some transactions depend on each other in a cycle",
        follows_from=_MISSING_REVISION,
    ),
    AnomalyType("G-single", "a transaction missed a write that came before it", signed_as=MISSED_UPDATE),
    AnomalyType(
        "G-nonadjacent", "several transactions missed writes, so that they fit no order", signed_as=MISSED_UPDATE
    ),
    AnomalyType("G2-item", "transactions missed each other's writes", signed_as=MISSED_UPDATE),
    AnomalyType("G-monotonic", "a transaction missed a write after it had seen a later one"),
    AnomalyType("G-update", "a transaction saw a state that no order of the updates gives"),
    AnomalyType(
        "observed-transaction-vanishes", "a transaction saw one write of another, and then missed a second one"
    ),
    AnomalyType("fractured-read", "a transaction saw only some writes of another"),
    AnomalyType("causality-violation", "a transaction saw an effect without its cause"),
    AnomalyType("long-fork", "two transactions saw writes in opposite orders"),
)
_OF_WATCHES = (
    AnomalyType(watch.MISSING, "a watch skipped a change", follows_from=_MISSING_REVISION),
    AnomalyType(watch.RESUME_GAP, "a new watch skipped changes at its start", follows_from=_MISSING_REVISION),
    AnomalyType(
        watch.STALLED, "a new watch stayed silent about an acknowledged change", follows_from=_MISSING_REVISION
    ),
    AnomalyType(watch.DUPLICATE, "a watch delivered a change twice"),
    AnomalyType(
        watch.REORDERED,
        "a watch delivered a change after a later one",
        follows_from=(rules.LOST, ordered.REVISION_WENT_BACK),
    ),
    AnomalyType(watch.BEFORE_START, "a watch delivered a change from before its start"),
    AnomalyType(watch.WRONG_KEY, "a watch delivered a change of a key that it does not cover"),
    AnomalyType(
        watch.DIVERGED,
        "responses disagree on what happened at one revision",
        sign_of=(rules.DIVERGED,),
        follows_from=(*_DAMAGE, rules.REFUSED, ordered.REVISION_REUSED, ordered.REVISION_WENT_BACK),
    ),
    AnomalyType(
        watch.EARLY_PROGRESS,
        "a watch reported progress beyond a change that it had not delivered",
        follows_from=(rules.LOST, ordered.REVISION_WENT_BACK),
    ),
    AnomalyType(
        watch.PROGRESS_WENT_BACK,
        "the progress of a watch went back",
        follows_from=(rules.LOST, ordered.REVISION_WENT_BACK),
    ),
    AnomalyType(watch.SPLIT_REVISION, "a watch delivered one revision in two responses"),
    AnomalyType(
        watch.WRONG_PREVIOUS_VALUE,
        "a watch event contradicted the previous state of its key",
        follows_from=_MISSING_REVISION,
    ),
    AnomalyType(f"{rules.INVENTED}/{watch.DELETE_EVENT}", follows_from=_TWO_STATES),
    AnomalyType(f"{rules.REFUSED}/{watch.DELETE_EVENT}", follows_from=_TWO_STATES),
    AnomalyType(
        f"{watch.REVISION_WENT_BACK}/{RESTARTED}",
        sign_of=(rules.LOST,),
        follows_from=(*_DAMAGE, ordered.REVISION_REUSED),
    ),
)
_OF_ORDERED_KEYS = (
    AnomalyType(
        rules.REFUSED_WRONGLY, "an update was refused although its condition held", follows_from=_MISSING_REVISION
    ),
    AnomalyType(
        rules.STALE_VALUE,
        "an update was refused because of a stale value",
        may_be=(rules.STALE, rules.LOST),
        follows_from=_MISSING_REVISION,
    ),
    AnomalyType(
        ordered.CONDITION_IGNORED,
        "an update was applied although its condition did not hold",
        follows_from=(*_MISSING_REVISION, rules.REFUSED),
    ),
    AnomalyType(
        ordered.MISSING_KEY_MATCHED,
        "a conditional update was applied although its key was missing or different",
        follows_from=(*_MISSING_REVISION, rules.REFUSED),
    ),
    AnomalyType(
        ordered.KEY_OMITTED, "a response left out a key that existed", follows_from=(*_MISSING_REVISION, rules.REFUSED)
    ),
    AnomalyType(
        ordered.WRONG_ENTRY,
        "a response had an entry that the key did not have then",
        follows_from=(*_MISSING_REVISION, rules.REFUSED),
    ),
    AnomalyType(
        ordered.WRONG_VERSION, "a version did not fit its value", follows_from=(*_MISSING_REVISION, rules.REFUSED)
    ),
    AnomalyType(
        ordered.WRONG_COUNT, "a response had a wrong number of keys", follows_from=(*_MISSING_REVISION, rules.REFUSED)
    ),
    AnomalyType(
        ordered.NOT_ATOMIC,
        "a response showed a state that the keys never had together",
        follows_from=(*_MISSING_REVISION, rules.REFUSED),
    ),
    AnomalyType(ordered.OWN_WRITE_MISSED, "a transaction did not see its own update"),
    AnomalyType(ordered.UNSORTED, "a listing was not sorted"),
    AnomalyType(ordered.REPEATED, "a listing had a key twice"),
    AnomalyType(ordered.OUT_OF_RANGE, "a response had a key that was not asked for"),
    AnomalyType(ordered.MALFORMED, "a response broke its protocol"),
    AnomalyType(ordered.EMPTY_GROUP, "a listing had a common prefix without keys", follows_from=_MISSING_REVISION),
    AnomalyType(ordered.OVER_LIMIT, "a listing had more keys than its limit"),
    AnomalyType(
        ordered.REVISION_WENT_BACK,
        "the store's revision went back",
        follows_from=(*_DAMAGE, rules.REFUSED, ordered.REVISION_REUSED),
    ),
    AnomalyType(ordered.REVISION_REUSED, "two changes got the same revision", follows_from=(*_DAMAGE, rules.REFUSED)),
    AnomalyType(f"{ordered.REVISION_WENT_BACK}/read", follows_from=(*_MISSING_REVISION, rules.REFUSED, rules.STALE)),
    AnomalyType(f"{ordered.REVISION_WENT_BACK}/read/{RESTARTED}", follows_from=(*_MISSING_REVISION, rules.STALE)),
    # A condition may fail at the node that responds, and hold at another.
    *(AnomalyType(f"{rules.REFUSED}/{request}", follows_from=_TWO_STATES) for request in _CONDITIONAL_PUTS),
    # This is all that shows of a rollback if each of its keys is overwritten before it is read.
    AnomalyType(
        f"{ordered.REVISION_WENT_BACK}/update/{RESTARTED}",
        sign_of=(rules.LOST,),
        follows_from=(*_DAMAGE, ordered.REVISION_REUSED),
    ),
    AnomalyType(f"{ordered.REVISION_REUSED}/{RESTARTED}", sign_of=(rules.LOST,), follows_from=_DAMAGE),
)
_OF_TIMERS = (
    AnomalyType(lease.EXPIRED_EARLY, "a key was gone before its time was up", follows_from=(rules.LOST,)),
    AnomalyType(
        lease.PERMANENT_KEY_GONE, "a key without a lease or a time to live was gone", follows_from=_MISSING_VALUE
    ),
    AnomalyType(lease.SURVIVED_REVOCATION, "a key outlived the revocation of its lease", follows_from=_MISSING_VALUE),
    AnomalyType(lease.CAME_BACK, "a key came back after it was gone", follows_from=_MISSING_VALUE),
)
_ORDER_PHRASES = {"process": "given each client's order", "realtime": "given their order in real time"}


def _add_order(cycle: AnomalyType, order: str) -> AnomalyType:
    """A transaction that misses what had ended before it began has made a stale read."""
    signed_as = rules.STALE if cycle.signed_as == MISSED_UPDATE else ""
    phrase = f"{cycle.phrase}, {_ORDER_PHRASES[order]}"
    return replace(cycle, name=f"{cycle.name}-{order}", phrase=phrase, signed_as=signed_as)


ANOMALY_TYPES = {
    anomaly.name: anomaly
    for anomaly in (
        *(replace(anomaly, shows_name=False) for anomaly in (*_OF_ANY_WORKLOAD, *_OF_NODES)),
        *(*_OF_RAFT, *_OF_TRANSACTIONS, *_OF_WATCHES, *_OF_ORDERED_KEYS, *_OF_TIMERS),
        *(_add_order(each, order) for each in _OF_TRANSACTIONS if not each.is_wrong_read for order in _ORDER_PHRASES),
    )
}


def get_anomaly_type(name: str) -> AnomalyType:
    """Takes a rule, or a signature without its store. A rule of a user's model gets a record with the defaults."""
    rule = name.partition("/")[0]
    while rule == "liveness" and name not in ANOMALY_TYPES:
        name = name.rpartition("/")[0]
    return ANOMALY_TYPES.get(name) or ANOMALY_TYPES.get(rule) or AnomalyType(rule)
