"""`splitbrain lessons`: how Raft works, in short lessons that play by themselves. Each one shows a simulated run."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec

from splitbrain.harness.cluster import NANOSECONDS, Fault
from splitbrain.harness.commands.output import Json, Results, as_json, console
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.demos.bank import (
    BANK_KEY,
    BANK_WORKLOAD,
    BUGGY_BANK_BUILD,
    REQUIRED_LEADER,
    SHARED_ACCOUNT,
    WITHDRAWALS,
    build_withdrawal_scenario,
)
from splitbrain.harness.driver.scenario import Scenario, generate_scenario
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.visualiser import render_visualiser
from splitbrain.harness.reports.visualiser_chapters import Chapter, Walkthrough, build_walkthrough
from splitbrain.harness.run_dir import require_writable_results_dir
from splitbrain.harness.runner.run import run_scenario
from splitbrain.harness.sim.env.config import MILLISECOND, Conditions, NetworkConditions
from splitbrain.harness.util.files import write_atomically
from splitbrain.harness.util.progress import SilentProgress, make_progress_reporter
from splitbrain.workloads.scripted import PlannedOp

HELP = """Write a page that shows how Raft works, in eight short lessons.

The page plays by itself. Each lesson shows a simulated run: an election with a split vote, the life of a write, the repair of a log, a
snapshot, a change of the members, two simultaneous withdrawals from one account with the correct build and with a planted bug, and a stale
read.

Examples:
  splitbrain lessons
  splitbrain lessons --out my-results
"""

PAGE_NAME = "lessons.html"
STALE_READS = "bug:read-without-quorum"
MOST_SEEDS = 50  # tried until what a lesson is about happens
FAR_APART = Conditions(network=NetworkConditions(floor=40 * MILLISECOND))  # so that others stand before a vote has come


class Lesson(msgspec.Struct, frozen=True):
    """What is shown, and for each seed a simulation in which it may happen."""

    title: str
    says: str
    chapter: str  # of such a run: a part of its title
    world: Callable[[int], Scenario]
    leads: str = ""  # the node that must have been elected; "": any
    since: int | None = None  # ns from the start of the run: what came before only prepared it


def _world(
    seed: int, *, faults: tuple[str, ...] = (), nodes: int = 3, rate: int = 30, conditions: Conditions | None = None
) -> Scenario:
    plan = Plan(cluster="sim", nodes=nodes, concurrency=4, seconds=10, rate=rate, faults=faults, seed=seed)
    scenario = generate_scenario(plan)
    return msgspec.structs.replace(scenario, conditions=conditions) if conditions else scenario


def _bank(seed: int, *, build: str) -> Scenario:
    """Two withdrawals at once, after a transfer of 0 that writes the balance to the log, so that its entries name it."""
    begin = PlannedOp(
        NANOSECONDS // 2,
        len(WITHDRAWALS),
        BANK_WORKLOAD,
        "transfer",
        BANK_KEY,
        {"from": SHARED_ACCOUNT, "to": SHARED_ACCOUNT, "amount": 0},
    )
    scenario = build_withdrawal_scenario(build, seed)
    return msgspec.structs.replace(scenario, operations=(*(scenario.operations or ()), begin))


def _stale_read(seed: int) -> Scenario:
    """X is 50, and n1, which leads, is cut off. Then a client of n2 writes 90, and a client of n1 reads."""
    plan = Plan(cluster="sim", nodes=3, concurrency=3, workloads=("register",), seed=seed, build=STALE_READS)
    cut = Fault("cut", "partition", "isolate", ("n1",), {"order": plan.node_ids}, NANOSECONDS, 4 * NANOSECONDS)
    asked = (
        PlannedOp(NANOSECONDS // 2, 0, "register", "write", "X", 50),
        PlannedOp(2 * NANOSECONDS, 1, "register", "write", "X", 90),
        PlannedOp(3 * NANOSECONDS, 0, "register", "read", "X"),
    )
    return Scenario(plan, Conditions(), (cut,), asked, black_box=True)


LESSONS = (
    Lesson(
        "1. An election, after a split vote",
        "A node that misses its leader first asks whether the others would vote for it, and then starts an election. Here several start one at once, and each votes for itself, so none has a majority. Then each waits for a random time, and one of them is first. Elections are numbered: the number is the term.",
        "A split vote",
        partial(_world, nodes=4, conditions=FAR_APART),
    ),
    Lesson(
        "2. The life of a write",
        "The leader puts the write into its log, the numbered list of all writes, and the other nodes copy it. As soon as a majority has the write on disk, it is committed. Only then does the client get its answer.",
        "The life of an entry",
        _world,
    ),
    Lesson(
        "3. A log is repaired",
        "While a leader was cut off, it put writes into its log that no other node could copy. When it is connected again, the log of the new leader replaces them.",
        "is repaired",
        partial(_world, faults=("partition:isolate-leader",), rate=60),
    ),
    Lesson(
        "4. A snapshot",
        "A node was cut off for so long that the others have dropped the entries that it lacks. It gets a copy of the state instead.",
        "A snapshot for",
        partial(_world, faults=("snapshot", "partition:isolate-leader"), rate=300),
    ),
    Lesson(
        "5. Members change",
        "One node is to leave. Until that is done, every decision needs two majorities: one of the old members, and one of the new ones. So there are never two leaders.",
        "leaves",
        partial(_world, faults=("members",)),
    ),
    Lesson(
        "6. Two withdrawals at once",
        "An account holds 100. Two clients withdraw 70 and 50 at the same time, at two nodes. Both get a place in the log, with the condition that the balance is still 100. When the second one is carried out, this is no longer true, so it changes nothing.",
        "All updates",
        partial(_bank, build="current"),
        leads=REQUIRED_LEADER,
        since=NANOSECONDS,
    ),
    Lesson(
        "7. The same with a planted bug",
        "The balance is checked before the write has its place in the log, and the write has no condition. Both clients are paid: 120 out of 100.",
        "All updates",
        partial(_bank, build=BUGGY_BANK_BUILD),
        leads=REQUIRED_LEADER,
        since=NANOSECONDS,
    ),
    Lesson(
        "8. A stale read",
        "n1 has a planted bug: it answers reads without asking a majority whether it still leads. It is cut off, does not know that another node leads, and answers 50, although 90 has replaced it. A correct leader would ask, reach no majority, and not answer.",
        "Where it broke",
        _stale_read,
        leads="n1",
        since=0,
    ),
)


def command(out: Results = "results", json: Json = False) -> None:
    place, progress = Path(out), make_progress_reporter()
    require_writable_results_dir(place)
    shown = []
    for lesson in LESSONS:
        progress.print_message(lesson.title)
        shown.append(record_lesson(lesson))
    place.mkdir(parents=True, exist_ok=True)
    page = write_atomically(
        place / PAGE_NAME, render_visualiser(Walkthrough(shown), "Raft in eight lessons", "", "pass", autoplay=True)
    )
    as_json({"page": str(page), "lessons": [each.title for each in shown]}) if json else console().print(
        str(page), markup=False
    )


def record_lesson(lesson: Lesson) -> Chapter:
    """The lesson, from the first simulation in which it happens."""
    for seed in range(1, MOST_SEEDS):
        with TemporaryDirectory(prefix="splitbrain-") as folder:
            world = lesson.world(seed)
            plan = msgspec.structs.replace(world.plan, out=folder)
            record = run_scenario(msgspec.structs.replace(world, plan=plan), SilentProgress())
            chapters = build_walkthrough(read_run(Path(record.run))).chapters
        found = next((each for each in chapters if lesson.chapter in each.title), None)
        if found and any(f"lection of {lesson.leads}" in each.title for each in chapters):
            scenes = [each for each in found.steps if lesson.since is None or each.at_ns >= lesson.since]
            return Chapter(lesson.title, lesson.says, scenes)
    raise RuntimeError(f"{lesson.title}: this did not happen in {MOST_SEEDS} runs")
