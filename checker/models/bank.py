"""Jepsen's bank workload: transfers between accounts, and reads of all balances, whose total never changes.

If transfers are checked and no initial balances are given, the balances are unknown rather than zero: the history is
valid if some initial balances explain it. The check still finds a lost transfer, and it does not blame a store for
money that was there from the start.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from ..budget import BudgetMeter
from ..explain import text_formatting
from ..history import FAIL, OK, History, Op
from ..verdict import INVALID, VALID, Verdict
from .base import Model, ModelError, State


class _UnknownBalances(msgspec.Struct, frozen=True):
    """The state of a bank whose balances are unknown because no read has returned them yet.

    `accounts` has a triple for each account that a transfer touched: its name, the net change of its balance, and the
    lowest value that this net change has ever had.
    """

    accounts: tuple[tuple[str, int, int], ...]


class Bank(Model):
    """Bank accounts with integer balances: transfer {from, to, amount} moves money, and read returns all balances.

    The initial value is a map of balances, or their total. By default this is Jepsen's check: every read must add up
    to the total (or, if none is given, to the same total), and no balance may be negative unless `negative_balances`
    is set. With `linearizable`, the transfers must also explain each read, so a transfer that was acknowledged and
    then lost is detected. Without initial balances, the history is valid if some initial balances explain it.
    """

    functions = frozenset({"read", "transfer"})
    options = frozenset({"negative_balances", "linearizable"})
    any_start = True

    def __init__(
        self, init: Any = None, name: str = "bank", *, negative_balances: bool = False, linearizable: bool = False
    ) -> None:
        self.name = name
        self.negative_balances = negative_balances
        self.linearizable = linearizable
        self._total: int | None = None
        balances: Mapping[Any, int] = {}
        if type(init) is int:
            self._total = init
        elif isinstance(init, Mapping) and all(type(balance) is int for balance in init.values()):
            balances = init
        elif init is not None:
            raise ModelError(
                f"the initial value of model {name} must be a map of balances or their total, not {init!r}"
            )
        self._has_initial_balances = bool(balances)
        self._accounts = {_account_name(account) for account in balances}
        self.init: State = _UnknownBalances(())
        if balances:
            self._total = sum(balances.values())
            self.init = _make_balances_state(balances)

    def judge(self, history: History, meter: BudgetMeter) -> Verdict | None:
        """Checks the balances in each read, and returns the verdict.

        Returns None if the balances are correct and `linearizable` is set. The linearizability search then decides.
        """
        verdict = Verdict(verdict=VALID, model=self.name, way="totals", operations=len(history))
        reads = [op for op in history if op.f == "read" and op.type == OK]
        total, source = self._expected_total(reads, history)
        for op in reads:
            meter.spend(1)
            error = self._find_balance_error(op.result)
            if error is not None:
                return _mark_invalid(verdict, op, error)
            if _sum_read_balances(op) != total:
                return _mark_invalid(verdict, op, f"adds up to {_sum_read_balances(op):,}, but {source} {total:,}")
        if self.linearizable:
            return None
        return verdict

    def _expected_total(self, reads: Sequence[Op], history: History) -> tuple[int, str]:
        """Returns the total that all reads should have, and a phrase that says where this total comes from.

        If no initial balances are given, the first read normally sets the total. Later reads set it instead if none of
        them agrees with the first read, and that read is suspect: it lacks accounts, or it may have seen half a
        transfer. This choice only affects which read is blamed, and not the verdict.
        """
        if self._total is not None or not reads:
            return self._total or 0, "the initial balances have"
        first = reads[0]
        counts = Counter(map(_sum_read_balances, reads))
        if counts.pop(_sum_read_balances(first)) == 1 and counts:
            usual_total, count = counts.most_common(1)[0]
            lacks_accounts = len(first.result) < max(len(op.result) for op in reads)
            transfers = (op for op in history if op.f == "transfer" and op.type != FAIL)
            follows_a_transfer = any(op.invoked < (first.returned or 0) for op in transfers)
            if count > 1 and (lacks_accounts or follows_a_transfer):
                return usual_total, f"{count:,} later reads have"
            if not first.result:
                return usual_total, "a later read has"
        return _sum_read_balances(first), "the first read had"

    def _find_balance_error(self, balances: Mapping[Any, Any]) -> str | None:
        """Checks the individual balances of a read for nil, for unknown accounts and for negative amounts."""
        nil_accounts = [_account_name(account) for account, balance in balances.items() if balance is None]
        if nil_accounts:
            return f"names no balance of account {min(nil_accounts)}"
        if self._has_initial_balances:
            unknown_accounts = {_account_name(account) for account in balances} - self._accounts
            if unknown_accounts:
                return f"names the account {min(unknown_accounts)}, which the bank does not have"
        if self.negative_balances:
            return None
        overdrawn = [(_account_name(account), balance) for account, balance in balances.items() if balance < 0]
        if overdrawn:
            account, balance = min(overdrawn)
            return f"names {balance:,} on account {account}, below zero"
        return None

    def prepared(self, history: History) -> Model:
        """Takes the initial balances from a read that completed before any transfer was invoked, if there is one."""
        if self._has_initial_balances:
            return self
        first_transfer = min((op.invoked for op in history if op.f == "transfer" and op.type != FAIL), default=None)
        for op in history:
            if op.f != "read" or op.type != OK:
                continue
            if first_transfer is None or (op.returned or first_transfer) < first_transfer:
                return Bank(op.result, self.name, negative_balances=self.negative_balances, linearizable=True)
        return self

    def step(self, state: State, op: Op) -> State | None:
        """A read returns all balances. A transfer must not overdraw its source, unless balances may be negative."""
        if isinstance(state, _UnknownBalances):
            if op.f == "read":
                return self._step_first_read(state, op)
            return self._step_transfer_before_read(state, op)
        if op.f == "read":
            if op.type == OK and state != _make_balances_state(op.result):
                return None
            return state
        source, target, amount = _parse_transfer(op.value)
        source = _account_name(source)
        target = _account_name(target)
        balances = dict(state)
        balances[source] = balances.get(source, 0) - amount
        if balances[source] < 0 and not self.negative_balances:
            return None
        balances[target] = balances.get(target, 0) + amount
        return _make_balances_state(balances)

    def _step_first_read(self, state: _UnknownBalances, op: Op) -> State | None:
        """Applies the first read of a bank whose initial balances are unknown. Its result becomes the state.

        The read must list every account used so far. Unless balances may be negative, it must also fit the earlier
        transfers. For example, an account that sent 5 and then received 8 cannot have gone below 0 in between, so it
        must now hold at least 8.

        In general, let s be the net change of an account so far, and m the lowest net change that it ever had (3 and -5
        in the example). It must have started with at least -m, so it must now hold at least s - m.
        """
        if op.type != OK:
            return state
        balances = {_account_name(account): balance for account, balance in op.result.items()}
        for account, change, lowest_change in state.accounts:
            if account not in balances:
                return None
            if not self.negative_balances and balances[account] < change - lowest_change:
                return None
        if self._total not in (None, sum(balances.values())):
            return None
        return _make_balances_state(balances)

    def _step_transfer_before_read(self, state: _UnknownBalances, op: Op) -> State | None:
        """Applies a transfer before the first read, while the balances are still unknown.

        Even then, a transfer can be impossible, unless balances may be negative. An account that has sent 5 and
        received nothing must have started with at least 5. If these minimums of all accounts add up to more than the
        bank's known total, the transfer is illegal.
        """
        source, target, amount = _parse_transfer(op.value)
        source = _account_name(source)
        target = _account_name(target)
        accounts = {account: (change, lowest_change) for account, change, lowest_change in state.accounts}
        change, lowest_change = accounts.get(source, (0, 0))
        accounts[source] = change - amount, min(lowest_change, change - amount)
        change, lowest_change = accounts.get(target, (0, 0))
        accounts[target] = change + amount, lowest_change
        required_total = -sum(lowest_change for _, lowest_change in accounts.values())
        if self._total is not None and required_total > self._total and not self.negative_balances:
            return None
        return _UnknownBalances(tuple(sorted((account, *changes) for account, changes in accounts.items())))

    def readonly(self, op: Op) -> bool:
        """Returns whether the operation is a read that leaves the model's state unchanged.

        If the initial balances are unknown, the model learns them from the first successful read. Such a read can
        therefore change the state.
        """
        return op.f == "read" and (self._has_initial_balances or op.type != OK)

    def describe(self, state: State) -> str:
        if isinstance(state, _UnknownBalances):
            return "balances that no read has returned yet"
        return "{" + ", ".join(f"{account}: {balance}" for account, balance in state) + "}"

    def refuses(self, op: Op) -> str:
        if op.f == "transfer":
            source, target, amount = _parse_transfer(op.value)
            if source is None or target is None or type(amount) is not int:
                return f"the value of a transfer must be a map of from, to and an integer amount, this is {op.value!r}"
        elif op.type == OK and not _is_balance_map(op.result):
            return f"a read of a bank must return a map of integer balances, this is {op.result!r}"
        return ""


def _is_balance_map(result: Any) -> bool:
    return isinstance(result, Mapping) and all(balance is None or type(balance) is int for balance in result.values())


def _sum_read_balances(read: Op) -> int:
    return sum(balance or 0 for balance in read.result.values())


def _mark_invalid(verdict: Verdict, read: Op, error: str) -> Verdict:
    verdict.verdict = INVALID
    verdict.reason = verdict.explanation = (
        f"Read by process {read.process} {text_formatting.format_completion_time(read)} {error}"
    )
    verdict.first_impossible = read.as_dict()
    verdict.core = [read.as_dict()]
    return verdict


def _account_name(account: Any) -> str:
    """Converts an account to text. In JSON, a read has the account 6 as the map key "6", and a transfer as a number."""
    return str(account).removeprefix(":")


def _make_balances_state(balances: Mapping[Any, int]) -> State:
    return tuple(sorted((_account_name(account), balance) for account, balance in balances.items()))


def _parse_transfer(value: Any) -> list[Any]:
    """Returns the source, the target and the amount, with None for a missing one. In EDN, the names are keywords."""
    if not isinstance(value, Mapping):
        return [None, None, None]
    return [value.get(name, value.get(f":{name}")) for name in ("from", "to", "amount")]
