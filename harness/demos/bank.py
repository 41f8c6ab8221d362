"""The banking problem, step by step in the simulator: two clients withdraw from one account at the same time, at two replicas.

The account holds 100. A withdraws 70 and B withdraws 50. If each replica checked only its own copy of the balance, both would be paid.
The steps come from the log of the nodes and from their answers.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import count
from typing import Any

import msgspec

from splitbrain.harness.adapters.return_values import ACCOUNTS, OPENING_BALANCE
from splitbrain.harness.analysis.consistency import LINEARIZABLE, check_with_step_budget, check_workload_history
from splitbrain.harness.cluster import NANOSECONDS
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.sim.env.config import MILLISECOND, Conditions, DiskConditions
from splitbrain.harness.sim.env.host import SimulatedHost, StepObserver
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.util.text import join_with_and
from splitbrain.raftnode.machine import KEY_VALUE, State, apply
from splitbrain.raftnode.messages import Entry, Put, Txn
from splitbrain.raftnode.replica import LEADER
from splitbrain.workloads.scripted import PlannedOp

BANK_WORKLOAD = "bank"
BANK_KEY, SHARED_ACCOUNT = "bank0", ACCOUNTS[0]
WITHDRAWALS = {"A": (ACCOUNTS[1], 70), "B": (ACCOUNTS[2], 50)}  # who -> where the money goes, and how much
REPLICAS = ("n1", "n2")  # at which they ask
REQUIRED_LEADER = "n3"  # or one of the two would be faster
SLOW = Conditions(disk=DiskConditions(floor=50 * MILLISECOND))  # so that both have looked before anything is committed
BUGGY_BANK_BUILD = "bug:bank-check-before-log"
SESSIONS = 100

Events = list[dict[str, Any]]


class BankDemoResult(msgspec.Struct, frozen=True):
    """The problem on one build of the node."""

    build: str
    steps: tuple[str, ...]
    paid: int
    verdict: str  # valid or invalid: of all answers


class CommitLedger(StepObserver):
    """Keeps what the nodes commit, and who led."""

    def __init__(self) -> None:
        self.leaders: dict[int, str] = {}  # by term
        self.entries: list[Entry] = []

    def on_step(self, *step: Any) -> None:
        host: SimulatedHost = step[0]
        core = host.core
        if core.role == LEADER:
            self.leaders.setdefault(core.term, host.id)
        self.entries += [core.log.entry(index) for index in range(len(self.entries) + 1, core.commit + 1)]


def run_bank_demo(build: str) -> BankDemoResult:
    """Plays it on that build, in the first world with the right leader."""
    ledger, history = next(
        (ledger, history)
        for ledger, history in (_played(build, seed) for seed in count(1))
        if list(ledger.leaders.values()) == [REQUIRED_LEADER]
    )
    ends = sorted((event for event in history if _withdraws(event)), key=lambda event: event["worker"])
    paid = sum(event["value"]["amount"] for event in ends if event["type"] == "ok")
    verdict = check_workload_history(BANK_WORKLOAD, history, LINEARIZABLE, check_with_step_budget).verdict
    return BankDemoResult(build, (*_agreement(ledger), *_answers(ends, history)), paid, verdict)


def build_withdrawal_scenario(build: str, seed: int) -> Scenario:
    """One world in which the two ask at the same time."""
    asked = []
    for worker, (pocket, amount) in enumerate(WITHDRAWALS.values()):
        opens_session = {"from": pocket, "to": pocket, "amount": 0}  # else one of the two would be late
        withdraws = {"from": SHARED_ACCOUNT, "to": pocket, "amount": amount}
        for at, order in ((0, opens_session), (NANOSECONDS, withdraws)):
            asked.append(PlannedOp(at, worker, BANK_WORKLOAD, "transfer", BANK_KEY, order))
    plan = Plan(
        cluster="sim", nodes=3, concurrency=3, seconds=2, workloads=(BANK_WORKLOAD,), faults=(), seed=seed, build=build
    )
    return Scenario(plan, SLOW, (), tuple(asked), black_box=True)


def _played(build: str, seed: int) -> tuple[CommitLedger, Events]:
    """What was committed and answered in one world."""
    ledger = CommitLedger()
    return ledger, simulate(build_withdrawal_scenario(build, seed), observer=ledger).history


def _withdraws(event: dict[str, Any]) -> bool:
    """Whether a withdrawal ends with it."""
    return (event["f"], event["type"] == "invoke") == ("transfer", False) and bool(
        event["value"]["from"] == SHARED_ACCOUNT
    )


def _agreement(ledger: CommitLedger) -> Iterator[str]:
    """Who led, and what each entry of the log that is about the account did."""
    for term, leader in ledger.leaders.items():
        yield f"{leader} is elected leader in term {term}"
    asks = [
        f"{who} asks {at} for {amount}" for at, (who, (_, amount)) in zip(REPLICAS, WITHDRAWALS.items(), strict=True)
    ]
    yield f"at the same time, {join_with_and(asks)}"
    state, account = State(), f"{BANK_KEY}/{SHARED_ACCOUNT}"
    for index, entry in enumerate(ledger.entries, start=1):
        before = state.data.get(account, OPENING_BALANCE)
        apply(KEY_VALUE, state, entry, index, SESSIONS)
        if not isinstance(entry.command, Txn):
            continue
        puts = {each.key: each.value for each in entry.command.then if isinstance(each, Put)}
        if account not in puts:
            continue
        who = next(who for who, (pocket, _) in WITHDRAWALS.items() if f"{BANK_KEY}/{pocket}" in puts)
        seen = [
            OPENING_BALANCE if each.value is None else each.value
            for each in entry.command.compares
            if each.key == account
        ]
        condition = f"if the account still holds {seen[0]}, " if seen else ""
        after = state.data.get(account, OPENING_BALANCE)
        came = "done" if after == puts[account] else f"not done, the account holds {before}"
        yield f'log entry {index}: "{condition}pay {who} and leave {puts[account]}": {came}'


def _answers(ends: Events, history: Events) -> Iterator[str]:
    """What the two were told, and what the nodes say in the end."""
    for who, end in zip(WITHDRAWALS, ends, strict=True):
        if end["type"] == "info":
            yield f"{who} gets no answer: the outcome is unknown"
        else:
            yield f"{who} is paid" if end["type"] == "ok" else f"{who} is refused: {end['error'][0]}"
    reads = [event for event in history if event["f"] == "read" and event["type"] == "ok"]
    for balance in sorted({event["value"][SHARED_ACCOUNT] for event in reads}):
        nodes = sorted({event["node"] for event in reads if event["value"][SHARED_ACCOUNT] == balance})
        yield f"in the end, the account holds {balance} at {join_with_and(nodes)}"
