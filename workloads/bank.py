"""The bank workload: clients transfer money between accounts and read all balances.

The total must stay constant, and no balance may become negative. For example, an account holds $100, and two clients
each withdraw $60 at different replicas. If each replica checks the balance on its own, both withdrawals succeed, and
the balance drops to -$20.
"""

from __future__ import annotations

from typing import Any

from splitbrain.workloads.adapter_checks import ANY_SUCCESS, REFUSAL
from splitbrain.workloads.generator import Op
from splitbrain.workloads.keys import KeyedGenerator
from splitbrain.workloads.workload import Workload

NAME = "bank"
# Each key holds a separate bank with its own accounts. ACTIVE_KEYS banks are in use at a time, and each is replaced
# after USES_PER_KEY operations. Both numbers are small to keep checking fast: for every transfer with an unknown
# outcome, the checker must guess whether it took effect.
ACTIVE_KEYS = 2
USES_PER_KEY = 60
ACCOUNTS = tuple(f"account-{number}" for number in range(5))
OPENING_BALANCE = 100
READ_PROBABILITY = 0.35
MAX_AMOUNT = 60


class BankGenerator(KeyedGenerator):
    def __init__(self, seed: int) -> None:
        super().__init__(seed, NAME, NAME, ACTIVE_KEYS, USES_PER_KEY)

    def next_op(self, now: int, free: int) -> Op | None:
        key = self._next_key()
        if self._draw.random() < READ_PROBABILITY:
            return Op(NAME, "read", key)
        source, target = self._draw.sample(ACCOUNTS, 2)
        amount = self._draw.randint(1, MAX_AMOUNT)
        return Op(NAME, "transfer", key, {"from": source, "to": target, "amount": amount})


def _make_balances(first: int, second: int) -> dict[str, int]:
    return {**dict.fromkeys(ACCOUNTS, OPENING_BALANCE), ACCOUNTS[0]: first, ACCOUNTS[1]: second}


def _make_transfer(amount: int) -> dict[str, Any]:
    return {"from": ACCOUNTS[0], "to": ACCOUNTS[1], "amount": amount}


BANK = Workload(
    name=NAME,
    model="bank",
    description=(
        "move money between accounts and read all balances; finds money that appears, is lost or is spent twice"
    ),
    kinds=("read", "transfer"),
    generator=BankGenerator,
    update="transfer",
    value=lambda _: {"from": ACCOUNTS[0], "to": ACCOUNTS[1], "amount": 0},
    adapter_methods={"read": "balances"},
    options={"init": dict.fromkeys(ACCOUNTS, OPENING_BALANCE), "linearizable": True},
    adapter_scripts=(
        (
            ("balances", None, _make_balances(100, 100)),
            ("transfer", _make_transfer(30), ANY_SUCCESS),
            ("transfer", _make_transfer(71), REFUSAL),
            ("balances", None, _make_balances(70, 130)),
        ),
    ),
    needs_snapshot_reads=True,
)
