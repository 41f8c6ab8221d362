"""Checks Jepsen's bank workload, in which clients transfer money between accounts and read all balances.

By default, only the reads are checked, mainly for a constant total. The option `linearizable` also checks that the
transfers explain every read, which detects lost transfers.

If the user gives no initial balances, they count as unknown rather than zero. So a store is not blamed for money that
was there from the start.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from types import NoneType
from typing import Any

import msgspec

from ...budget import BudgetMeter
from ...explain import text_formatting
from ...history import FAIL, OK, History, Op
from ...history_columns import OK_CODE, Columns
from ...value_interning import Flags
from ...verdict import INVALID, VALID, Verdict
from ..base import Model, ModelError, State
from ..value_maps import flag_rejected_values


class _UnknownBalances(msgspec.Struct, frozen=True):
    """The state of a bank before the first read, while its balances are still unknown.

    `accounts` lists (name, net change, lowest net change so far) for each account that a transfer has touched. For
    example, if account "a" sent 5 and then received 8, its entry is ("a", 3, -5).
    """

    accounts: tuple[tuple[str, int, int], ...]


class Bank(Model):
    """Bank accounts with integer balances: transfer {from, to, amount} moves money, and read returns all balances.

    By default, this is Jepsen's check: the balances in every read must add up to the same total. No balance may be
    negative, unless `negative_balances` is set.

    With `linearizable`, the balances in each read must also follow from the transfers. This detects a transfer that was
    acknowledged and then lost.

    The initial value is a map of balances, or just their total. If the balances are not given, any initial balances
    that explain the history are accepted.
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
        """Checks that every read shows valid balances with the right total, and returns the verdict.

        With the option `linearizable`, correct totals are not enough. The method then returns None instead of "valid",
        which tells the caller to run the linearizability search.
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

        If the user gave no total, the total is normally taken from the first read.
        """
        if self._total is not None or not reads:
            return self._total or 0, "the initial balances have"
        first = reads[0]
        counts = Counter(map(_sum_read_balances, reads))
        # The first read normally sets the expected total. But if no other read agrees with it, it may be the faulty
        # one: it may lack accounts, or may have seen half a transfer. In that case, expect the most common total. This
        # only changes which read is blamed, because the history is invalid either way.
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
        """Returns an error message if a read shows a nil balance, an unknown account or a forbidden overdraft."""
        if None in balances.values():
            nil_accounts = [_account_name(account) for account, balance in balances.items() if balance is None]
            return f"names no balance of account {min(nil_accounts)}"
        if self._has_initial_balances:
            unknown_accounts = {_account_name(account) for account in balances} - self._accounts
            if unknown_accounts:
                return f"names the account {min(unknown_accounts)}, which the bank does not have"
        if self.negative_balances or min(balances.values(), default=0) >= 0:
            return None
        account, balance = min((_account_name(name), balance) for name, balance in balances.items() if balance < 0)
        return f"names {balance:,} on account {account}, below zero"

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
        """Returns the balances after a read or a transfer, or None if the operation is illegal.

        A read must return all current balances. A transfer must not overdraw its source, unless balances may be
        negative.
        """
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

        Returns None if the read is impossible, for example because it lacks an account that a transfer used.
        """
        if op.type != OK:
            return state
        balances = {_account_name(account): balance for account, balance in op.result.items()}
        for account, change, lowest_change in state.accounts:
            if account not in balances:
                return None
            # If overdrafts are forbidden, reject a balance that implies an earlier overdraft. For example, an account
            # that sent 5 and then received 8 must now hold at least 8.
            if not self.negative_balances and balances[account] < change - lowest_change:
                return None
        if self._total not in (None, sum(balances.values())):
            return None
        return _make_balances_state(balances)

    def _step_transfer_before_read(self, state: _UnknownBalances, op: Op) -> State | None:
        """Applies a transfer while the balances are still unknown. Returns None if the transfer is impossible.

        For example, suppose that the bank holds 10 in total and forbids overdrafts. If accounts A and B have received
        nothing, they cannot both send 6, because together they would have needed 12.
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

        Not every read qualifies. If the initial balances are unknown, a successful read can change the model's state
        from "unknown" to the balances that it returned.
        """
        return op.f == "read" and (self._has_initial_balances or op.type != OK)

    def describe(self, state: State) -> str:
        if isinstance(state, _UnknownBalances):
            return "balances that no read has returned yet"
        return "{" + ", ".join(f"{account}: {balance}" for account, balance in state) + "}"

    def refuses(self, op: Op) -> str:
        if op.f == "transfer":
            if not _is_transfer(op.value):
                return f"the value of a transfer must be a map of from, to and an integer amount, this is {op.value!r}"
        elif op.type == OK and not _is_balance_map(op.result):
            return f"a read of a bank must return a map of integer balances, this is {op.result!r}"
        return ""

    def doubtful(self, columns: Columns) -> Flags:
        is_transfer = columns.f == columns.function_code("transfer")
        is_doubtful = flag_rejected_values(columns, columns.value, is_transfer, _is_transfer)
        is_read = ~is_transfer & (columns.type == OK_CODE)
        return is_doubtful | flag_rejected_values(columns, columns.result, is_read, _is_balance_map)


def _is_transfer(value: Any) -> bool:
    source, target, amount = _parse_transfer(value)
    return source is not None and target is not None and type(amount) is int


def _is_balance_map(result: Any) -> bool:
    return isinstance(result, (dict, Mapping)) and set(map(type, result.values())) <= {int, NoneType}


def _sum_read_balances(read: Op) -> int:
    return sum(filter(None, read.result.values()))


def _mark_invalid(verdict: Verdict, read: Op, error: str) -> Verdict:
    verdict.verdict = INVALID
    verdict.reason = verdict.explanation = (
        f"Read by process {read.process} {text_formatting.format_completion_time(read)} {error}"
    )
    verdict.first_impossible = read.as_dict()
    verdict.core = [read.as_dict()]
    return verdict


def _account_name(account: Any) -> str:
    """Converts an account ID to text, so that 6 and "6" are the same account.

    JSON histories contain both forms, because a read returns a map, and JSON map keys are always strings.
    """
    return str(account).removeprefix(":")


def _make_balances_state(balances: Mapping[Any, int]) -> State:
    return tuple(sorted((_account_name(account), balance) for account, balance in balances.items()))


def _parse_transfer(value: Any) -> list[Any]:
    """Returns the fields `from`, `to` and `amount` of a transfer, with None for a missing field.

    EDN field names such as `:from` are accepted too.
    """
    if not isinstance(value, Mapping):
        return [None, None, None]
    return [value.get(name, value.get(f":{name}")) for name in ("from", "to", "amount")]
