"""Implements `splitbrain run --workload bank --story`."""

from __future__ import annotations

from collections.abc import Collection
from typing import NoReturn

import typer
from rich.markup import escape

from splitbrain.harness.adapters.clients.results import OPENING_BALANCE
from splitbrain.harness.commands.terminal_output import (
    make_stdout_console,
    print_json,
    print_plain,
    print_verdict,
)
from splitbrain.harness.defaults import DEFAULT_BUILD
from splitbrain.harness.demos.bank import BANK_WORKLOAD, BUGGY_BANK_BUILD, WITHDRAWALS, run_bank_demo
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.program_name import PROGRAM
from splitbrain.harness.util.text import join_with_and

BANK_DEMO_OPTIONS = {"workload", "story", "json"}


def run_bank_demo_and_exit(given_options: Collection[str], workload: str, *, json: bool) -> NoReturn:
    """Shows two simultaneous withdrawals, first on the correct build and then on a build with a planted bug."""
    if workload != BANK_WORKLOAD or not BANK_DEMO_OPTIONS.issuperset(given_options):
        raise UsageError(
            f"--story works only with --workload bank, and with no other option: {PROGRAM} run --workload bank --story"
        )
    demos = [run_bank_demo(build) for build in (DEFAULT_BUILD, BUGGY_BANK_BUILD)]
    if json:
        print_json({"scenes": demos})
        raise typer.Exit
    amounts = join_with_and([str(amount) for _, amount in WITHDRAWALS.values()])
    print_plain(
        f"An account holds {OPENING_BALANCE}. Two clients withdraw {amounts} at the same time, each at another replica."
    )
    for demo in demos:
        make_stdout_console().print(f"\n[bold]{escape(demo.build)}[/]")
        for number, step in enumerate(demo.steps, 1):
            print_plain(f"  {number:2}  {step}")
        conclusion = "the responses are linearizable" if demo.verdict == "valid" else "money from nothing"
        print_verdict(demo.verdict, f"{demo.paid} of {OPENING_BALANCE} are paid: {conclusion}")
    raise typer.Exit
