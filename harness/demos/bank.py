"""Simulates two clients that withdraw money from one bank account at the same time, through different replicas.

The account holds 100. Client A withdraws 70, and client B withdraws 50. If each replica checked only its own copy of
the balance, both clients would be paid. The demo then explains what happened, based on the Raft log and the history.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import msgspec

from splitbrain.harness.adapters.api import LINEARIZABLE
from splitbrain.harness.adapters.clients.results import ACCOUNTS, OPENING_BALANCE
from splitbrain.harness.analysis.consistency import check_history_with_step_budget, check_workload_history
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.simenv.environment_parameters import Conditions, DiskConditions
from splitbrain.harness.simenv.host import SimulatedHost, StepObserver
from splitbrain.harness.util.text import join_with_and
from splitbrain.harness.util.units import MILLISECOND, SECOND
from splitbrain.raftnode.machine import KEY_VALUE, State, apply
from splitbrain.raftnode.messages import Entry, Put, Txn
from splitbrain.raftnode.replica import LEADER
from splitbrain.workloads.scripted_load import PlannedOp

BANK_WORKLOAD = "bank"
BANK_KEY = "bank0"
SHARED_ACCOUNT = ACCOUNTS[0]
# Maps each client to its withdrawal: the destination account and the amount.
WITHDRAWALS = {"A": (ACCOUNTS[1], 70), "B": (ACCOUNTS[2], 50)}
# The nodes to which client A and client B send their withdrawals.
CLIENT_NODES = ("n1", "n2")
# The node that must be the leader in the demo. Two clients race to withdraw money through n1 and n2. If either of those
# nodes were the leader, its client would always win.
REQUIRED_LEADER = "n3"
# Slow disks for the bank demo. The demo's bug overdraws the account only if both withdrawals check the balance before
# either one is committed, so the commits must be delayed.
SLOW_DISKS = Conditions(disk=DiskConditions(floor=50 * MILLISECOND))
BUGGY_BANK_BUILD = "bug:bank-check-before-log"
MAX_SESSIONS = 100

HistoryEvent = dict[str, Any]


class BankDemoResult(msgspec.Struct, frozen=True):
    """The result of the demo in which two clients withdraw money at once, with a step-by-step explanation."""

    build: str
    steps: tuple[str, ...]
    paid: int
    verdict: str  # The checker's verdict on the whole history is "valid" or "invalid".


class CommitRecorder(StepObserver):
    """Records the committed log entries and the leader of each term during a simulated run."""

    def __init__(self) -> None:
        self.leader_by_term: dict[int, str] = {}
        self.entries: list[Entry] = []

    def on_step(self, host: SimulatedHost, *_event_and_effects: Any) -> None:
        core = host.core
        if core.role == LEADER:
            self.leader_by_term.setdefault(core.term, host.id)
        self.entries += [core.log.entry(index) for index in range(len(self.entries) + 1, core.commit + 1)]


def run_bank_demo(build: str) -> BankDemoResult:
    """Simulates two clients that withdraw from one bank account at once, and explains the result step by step."""
    recorder, history = _simulate_with_required_leader(build)
    completions = sorted(filter(_is_withdrawal_completion, history), key=lambda event: event["worker"])
    paid = sum(event["value"]["amount"] for event in completions if event["type"] == "ok")
    verdict = check_workload_history(BANK_WORKLOAD, history, LINEARIZABLE, check_history_with_step_budget).verdict
    steps = (
        *_describe_elections_and_requests(recorder),
        *_describe_withdrawal_entries(recorder.entries),
        *_describe_responses(completions),
        *_describe_final_balances(history),
    )
    return BankDemoResult(build, steps, paid, verdict)


def build_withdrawal_scenario(build: str, seed: int) -> Scenario:
    """Returns a scenario without faults in which both clients request their withdrawals at the same time."""
    operations = []
    for worker, (own_account, amount) in enumerate(WITHDRAWALS.values()):
        # A client's first write takes longer, because it must also open a session. So each client first transfers $0,
        # and the two withdrawals can then start without that delay.
        empty_transfer = {"from": own_account, "to": own_account, "amount": 0}
        withdrawal = {"from": SHARED_ACCOUNT, "to": own_account, "amount": amount}
        for at_ns, transfer in ((0, empty_transfer), (SECOND, withdrawal)):
            operations.append(PlannedOp(at_ns, worker, BANK_WORKLOAD, "transfer", BANK_KEY, transfer))
    plan = Plan(
        cluster="sim", nodes=3, concurrency=3, seconds=2, workloads=(BANK_WORKLOAD,), faults=(), seed=seed, build=build
    )
    return Scenario(plan, SLOW_DISKS, (), tuple(operations), black_box=True)


def _simulate_with_required_leader(build: str) -> tuple[CommitRecorder, list[HistoryEvent]]:
    """Simulates the demo with one seed after another, until `REQUIRED_LEADER` is the only node that gets elected.

    Returns the committed entries and the history of that run.
    """
    seed = 1
    while True:
        recorder = CommitRecorder()
        history = simulate(build_withdrawal_scenario(build, seed), observer=recorder).history
        if list(recorder.leader_by_term.values()) == [REQUIRED_LEADER]:
            return recorder, history
        seed += 1


def _is_withdrawal_completion(event: HistoryEvent) -> bool:
    return bool(event["f"] == "transfer" and event["type"] != "invoke" and event["value"]["from"] == SHARED_ACCOUNT)


def _describe_elections_and_requests(recorder: CommitRecorder) -> Iterator[str]:
    for term, leader in recorder.leader_by_term.items():
        yield f"{leader} is elected leader in term {term}"
    requests = [
        f"{client} asks {node} for {amount}"
        for node, (client, (_, amount)) in zip(CLIENT_NODES, WITHDRAWALS.items(), strict=True)
    ]
    yield f"at the same time, {join_with_and(requests)}"


def _describe_withdrawal_entries(entries: Sequence[Entry]) -> Iterator[str]:
    """Replays the committed log, and describes the effect of each entry that tries to change the shared account."""
    state, account_key = State(), f"{BANK_KEY}/{SHARED_ACCOUNT}"
    for index, entry in enumerate(entries, start=1):
        old_balance = state.data.get(account_key, OPENING_BALANCE)
        apply(KEY_VALUE, state, entry, index, MAX_SESSIONS)
        if not isinstance(entry.command, Txn):
            continue
        puts = {write.key: write.value for write in entry.command.then if isinstance(write, Put)}
        if account_key not in puts:
            continue
        client = next(client for client, (account, _) in WITHDRAWALS.items() if f"{BANK_KEY}/{account}" in puts)
        request = f"{_describe_balance_condition(entry.command, account_key)}pay {client} and leave {puts[account_key]}"
        was_applied = state.data.get(account_key, OPENING_BALANCE) == puts[account_key]
        result = "done" if was_applied else f"not done, the account holds {old_balance}"
        yield f'log entry {index}: "{request}": {result}'


def _describe_balance_condition(transaction: Txn, account_key: str) -> str:
    """Returns text such as "if the account still holds 100, ", or "" if the transaction does not check the balance."""
    for compare in transaction.compares:
        if compare.key == account_key:
            expected_balance = OPENING_BALANCE if compare.value is None else compare.value
            return f"if the account still holds {expected_balance}, "
    return ""


def _describe_responses(completions: Sequence[HistoryEvent]) -> Iterator[str]:
    for client, completion in zip(WITHDRAWALS, completions, strict=True):
        if completion["type"] == "info":
            yield f"{client} gets no response: the outcome is unknown"
        elif completion["type"] == "ok":
            yield f"{client} is paid"
        else:
            yield f"{client} is refused: {completion['error'][0]}"


def _describe_final_balances(history: Sequence[HistoryEvent]) -> Iterator[str]:
    reads = [event for event in history if event["f"] == "read" and event["type"] == "ok"]
    for balance in sorted({event["value"][SHARED_ACCOUNT] for event in reads}):
        nodes = sorted({event["node"] for event in reads if event["value"][SHARED_ACCOUNT] == balance})
        yield f"in the end, the account holds {balance} at {join_with_and(nodes)}"
