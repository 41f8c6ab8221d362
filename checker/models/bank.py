"""A bank: transfers between accounts, and reads of all balances, whose total never changes.

Where transfers are looked at and no initial balances are given, these are unknown, not zero: the history is valid if any balances
explain it. A lost transfer is still found, and no store is accused because of money that it had from the start.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from ..budget import BudgetMeter
from ..explain import phrases
from ..history import FAIL, OK, History, Op
from ..verdict import INVALID, VALID, Verdict
from .base import Model, ModelError, State


class _Unread(msgspec.Struct, frozen=True):
    """What transfers did before the first read: of each account, what they moved in all, and the least that it ever was."""

    accounts: tuple[tuple[str, int, int], ...]


class Bank(Model):
    """Accounts with whole balances: transfer {from, to, amount}, and read, which gives a map of all balances.

    The initial value is a map of balances, or their total. Every read must add up to the total (without one: to the same total), and no
    balance is below zero unless `negative_balances` allows it: that is all that Jepsen's check asks. A bank that has to be `linearizable`
    must also explain each read by the transfers, so one that was acknowledged and lost is found; without balances the question is whether
    there are any from which one bank could have answered so.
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
        balances = init if isinstance(init, Mapping) else {}
        fits = init is None or type(init) is int or isinstance(init, Mapping)
        if not fits or any(type(balance) is not int for balance in balances.values()):
            raise ModelError(
                f"the initial value of model {name} must be a map of balances or their total, not {init!r}"
            )
        self._total = init if type(init) is int else sum(balances.values()) if balances else None
        self._known = bool(balances)
        self._accounts = {_account(account) for account in balances}
        self.init: State = _state(balances) if self._known else _Unread(())

    def judge(self, history: History, meter: BudgetMeter) -> Verdict | None:
        """Invalid where a read breaks the rules of balances; else valid, or None where the search goes on from there."""
        verdict = Verdict(verdict=VALID, model=self.name, way="totals", operations=len(history))
        reads = [op for op in history if op.f == "read" and op.type == OK]
        total, source = self._expected_total(reads, history)
        for op in reads:
            meter.spend(1)
            problem = self._strange(op.result)
            if problem:
                return _broken(verdict, op, problem)
            if _total(op) != total:
                return _broken(verdict, op, f"adds up to {_total(op):,}, but {source} {total:,}")
        return None if self.linearizable else verdict

    def _expected_total(self, reads: Sequence[Op], history: History) -> tuple[int, str]:
        """Returns the total that all reads should have, and the words that say where it comes from.

        The verdict does not depend on this choice, but which read is blamed does. The first read sets the total, unless
        no other read agrees with it and it is itself suspect: it lacks accounts, or it may have seen half a transfer.
        """
        if self._total is not None or not reads:
            return self._total or 0, "the initial balances have"
        first = reads[0]
        counts = Counter(map(_total, reads))
        if counts.pop(_total(first)) == 1 and counts:
            usual, count = counts.most_common(1)[0]
            lacks_accounts = len(first.result) < max(len(op.result) for op in reads)
            transfers = (op for op in history if op.f == "transfer" and op.type != FAIL)
            follows_a_transfer = any(op.invoked < (first.returned or 0) for op in transfers)
            if count > 1 and (lacks_accounts or follows_a_transfer):
                return usual, f"{count:,} later reads have"
            if not first.result:
                return usual, "a later read has"
        return _total(first), "the first read had"

    def _strange(self, balances: Mapping[Any, Any]) -> str:
        """What is wrong with the balances of a read, whatever their total; empty if nothing is."""
        if nothing := sorted(_account(account) for account, each in balances.items() if each is None):
            return f"names no balance of account {nothing[0]}"
        if strange := sorted({_account(account) for account in balances} - self._accounts) if self._known else []:
            return f"names the account {strange[0]}, which the bank does not have"
        if self.negative_balances:
            return ""
        below = sorted((_account(account), each) for account, each in balances.items() if each < 0)
        return f"names {below[0][1]:,} on account {below[0][0]}, below zero" if below else ""

    def prepared(self, history: History) -> Model:
        """The bank with the balances of a read that was over before any transfer began: nothing can have changed them before."""
        if self._known:
            return self
        begun = min((op.invoked for op in history if op.f == "transfer" and op.type != FAIL), default=None)
        for op in history:
            if op.f == "read" and op.type == OK and (begun is None or (op.returned or begun) < begun):
                return Bank(op.result, self.name, negative_balances=self.negative_balances, linearizable=True)
        return self

    def step(self, state: State, op: Op) -> State | None:
        """A read gives all balances; a transfer moves money that is there, or any if balances may be below zero."""
        if isinstance(state, _Unread):
            return self._unread(state, op)
        if op.f == "read":
            return state if op.type != OK or state == _state(op.result) else None
        source, target, amount = (_part(op.value, name) for name in ("from", "to", "amount"))
        balances = dict(state)
        balances[_account(source)] = balances.get(_account(source), 0) - amount
        if balances[_account(source)] < 0 and not self.negative_balances:
            return None
        balances[_account(target)] = balances.get(_account(target), 0) + amount
        return _state(balances)

    def _unread(self, state: _Unread, op: Op) -> State | None:
        """A step before the first read, which tells the balances: those accounts were touched, and had enough.

        Let m be the least that the transfers ever left on an account that began with 0, and s what they leave: from b there is never
        less than b + m, and b + s in the end. So some b will do unless the read gives less than s - m, or the total less than all -m.
        """
        if op.f == "read":
            if op.type != OK:
                return state
            found = {_account(account): balance for account, balance in op.result.items()}
            enough = all(
                account in found and (self.negative_balances or found[account] >= moved - least)
                for account, moved, least in state.accounts
            )
            return _state(found) if enough and self._total in (None, sum(found.values())) else None
        source, target, amount = (_part(op.value, name) for name in ("from", "to", "amount"))
        accounts = {account: (moved, least) for account, moved, least in state.accounts}
        moved, least = accounts.get(_account(source), (0, 0))
        accounts[_account(source)] = moved - amount, min(least, moved - amount)
        moved, least = accounts.get(_account(target), (0, 0))
        accounts[_account(target)] = moved + amount, least
        needed = -sum(least for _, least in accounts.values())
        if self._total is not None and needed > self._total and not self.negative_balances:
            return None
        return _Unread(tuple(sorted((account, *each) for account, each in accounts.items())))

    def readonly(self, op: Op) -> bool:
        """Reads; while the balances are not known only those without an answer, since the first one tells them."""
        return op.f == "read" and (self._known or op.type != OK)

    def describe(self, state: State) -> str:
        if isinstance(state, _Unread):
            return "balances that no read has told yet"
        return "{" + ", ".join(f"{account}: {balance}" for account, balance in state) + "}"

    def refuses(self, op: Op) -> str:
        if op.f == "transfer":
            parts = [_part(op.value, name) for name in ("from", "to", "amount")]
            if None in parts or type(parts[2]) is not int:
                return f"the value of a transfer must be a map of from, to and a whole amount, this is {op.value!r}"
        elif op.type == OK and not (
            isinstance(op.result, Mapping) and all(each is None or type(each) is int for each in op.result.values())
        ):
            return f"a read of a bank must give a map of whole balances, this is {op.result!r}"
        return ""


def _total(read: Op) -> int:
    return sum(balance or 0 for balance in read.result.values())


def _broken(verdict: Verdict, op: Op, what: str) -> Verdict:
    verdict.verdict = INVALID
    verdict.reason = verdict.explanation = f"Read by process {op.process} {phrases.at_end(op)} {what}"
    verdict.first_impossible = op.as_dict()
    verdict.core = [op.as_dict()]
    return verdict


def _account(name: Any) -> str:
    """The name of an account as text: a map in JSON has no other keys, while a transfer beside it says 6."""
    return str(name).removeprefix(":")


def _state(balances: Mapping[Any, int]) -> State:
    return tuple(sorted((_account(account), balance) for account, balance in balances.items()))


def _part(value: Any, name: str) -> Any:
    """A part of a transfer; EDN writes the name as a keyword."""
    return value.get(name, value.get(f":{name}")) if isinstance(value, Mapping) else None
