"""The behaviours of the store in server.py, each with the verdict that it must get.

A *look-alike* is a correct behaviour that resembles a broken one. It must pass, so that no rule can catch the broken
one by accusing both. The expectations are model-labelled, from the rules in `harness/analysis/liveness.py` and
`harness/analysis/review/excuses.py`. Change one only together with such a rule.
"""

from typing import NamedTuple

from splitbrain.harness.outcome import Outcome

PASS, VIOLATION, UNEXPLAINED = Outcome.PASS, Outcome.VIOLATION, Outcome.INCONCLUSIVE
TXN = "txn-list-append"


class Case(NamedTuple):
    behaviour: str
    faults: str
    outcome: Outcome = PASS
    signatures: tuple[str, ...] = ()  # all of the run's but their signs, in alphabetical order; `*` stands for any text
    cluster: str = "local"
    workload: str = "register"

    @property
    def name(self):
        """Such as `hang-before-port.kill-n2.docker`."""
        return f"{self.behaviour}.{self.faults.replace(':', '-')}.{self.cluster}"


def broken(behaviour, faults, *signatures, outcome=VIOLATION, **options):
    return Case(behaviour, faults, outcome, signatures, **options)


# Each group has broken behaviours, and then their look-alikes.
GROUPS = {
    "restarts": (
        broken("hang-before-port", "kill:all", "liveness/reads/all"),
        broken("hang-before-port", "kill:n2", "liveness/reads/node", cluster="docker"),
        broken("hang-after-port", "kill:all", "liveness/reads/all"),
        broken("hang-after-port", "kill:n2", "liveness/reads/node"),
        broken("slow-restart", "kill:all", "liveness/slow"),
        Case("slow-start", "kill:all"),
        Case("loading", "kill:all"),
        Case("correct", "kill:n2", cluster="docker"),
    ),
    "nodes that refuse": (
        broken("never-rejoins", "kill:n2", "liveness/node/reads", "liveness/node/updates"),
        Case("followers-redirect", "kill:leader"),
        Case("followers-refuse", "kill:leader"),
    ),
    "elections": (
        broken("no-new-leader", "partition:isolate-leader", "liveness/reads/all/not the leader", cluster="docker"),
        broken("read-only-leader", "kill:leader", "liveness/updates"),
        Case("slow-election", "partition:isolate-leader", cluster="docker"),
        Case("briefly-read-only-leader", "kill:leader"),
    ),
    "failed updates": (
        broken("most-updates-fail", "kill:leader", "liveness/operation/write", workload="read-write"),
        broken("stuck-cas", "kill:leader", "liveness/operation/cas"),
        broken("stuck-key", "none", "liveness/key"),
        Case("some-updates-fail", "kill:leader", workload="read-write"),
        Case("many-conflicts", "kill:leader", workload=TXN),
        Case("failed-comparisons", "kill:leader", workload="hot-key"),
        Case("briefly-stuck-key", "none"),
    ),
    "responses": (
        broken("malformed", "none", "liveness/responses/KeyError", outcome=Outcome.INFRASTRUCTURE),
        broken("forgets", "kill:all", "lost-*"),
        Case("slow-big-reads", "none", workload=TXN),
        Case("correct", "power:all"),
    ),
    "clocks": (
        broken("panic-on-clock", "clock:jump-one", "exit/*commit index moved backwards*"),
        broken("unrelated-exit-on-clock", "clock:jump-one", "exit/*two leaders*", outcome=UNEXPLAINED),
        Case("exit-on-clock", "clock:jump-one"),
    ),
    "failed writes": (
        broken("assertion-after-error", "disk:no-space-one", "exit/*entry->index*", outcome=UNEXPLAINED),
        broken("assertion-after-logged-error", "disk:no-space-one", "exit/*entry->index*", outcome=UNEXPLAINED),
        broken("segfault-after-error", "disk:no-space-one", "exit/signal 11*"),
        Case("assertion-names-error", "disk:no-space-one"),
        Case("exit-after-error", "disk:no-space-one"),
    ),
    "crashes at a start": (
        broken("segfault-at-first-start", "none", "exit/signal 11*"),
        broken("panic-at-restart", "kill:n2", "exit/*commit index*"),
        Case("locked-at-restart", "kill:n2"),
    ),
    "crashes that clients do not notice": (
        broken("segfault-in-worker", "none", "exit/signal 11*"),
        broken("segfault-at-last-stop", "none", "exit/signal 11*"),
        broken("segfault-at-last-stop", "none", "exit/signal 11*", cluster="docker"),
        Case("worker-recycled", "none"),
        Case("slow-stop", "none", cluster="docker"),
    ),
    "declared crashes": (
        broken("segfault-fails-fast", "none", "exit/signal 11*"),
        broken("undeclared-panic", "none", "exit/*applied index*"),
        broken("harmless-exit", "none", "exit/*metrics exporter*"),
        broken("exit-then-outage", "none", "exit/*metrics exporter*", "liveness/reads/all/internal error"),
        Case("exit-fails-fast", "none"),
        Case("declared-panic", "none"),
    ),
    "the store's own limits": (
        broken("own-quota", "none", "exit/*No space left*"),
        broken("descriptor-leak", "none", "exit/*Too many open files*", cluster="docker"),
        Case("alarming-log", "none"),
    ),
}
CASES = {case.name: case for group in GROUPS.values() for case in group}
