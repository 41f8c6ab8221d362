"""Implements `splitbrain lessons`, which writes a page that explains Raft with excerpts from simulated runs."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec
from msgspec.structs import replace

from splitbrain.harness.cluster import Fault
from splitbrain.harness.commands.declarations.lessons import LessonsArgs
from splitbrain.harness.commands.terminal_output import print_json, print_plain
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
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.animation.chapters import Chapter, Walkthrough, build_step_by_step_animation
from splitbrain.harness.reports.animation.page import render_run_animation_page
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.run_dir import require_writable_results_dir
from splitbrain.harness.runner.run import run_scenario
from splitbrain.harness.simenv.environment_parameters import Conditions, NetworkConditions
from splitbrain.harness.util.files import write_atomically
from splitbrain.harness.util.progress import SilentProgress, make_progress_reporter
from splitbrain.harness.util.units import MILLISECOND, SECOND
from splitbrain.workloads.scripted_load import PlannedOp

PAGE_NAME = "lessons.html"
STALE_READ_BUILD = "bug:read-without-quorum"
MAX_SEEDS_PER_LESSON = 50
# A network so slow that it causes split votes: several nodes become candidates before any vote arrives.
HIGH_LATENCY = Conditions(network=NetworkConditions(floor=40 * MILLISECOND))


class Lesson(msgspec.Struct, frozen=True):
    """One section of the Raft tutorial page: its text, and how to find a simulated run that illustrates it."""

    title: str
    text: str
    # A lesson shows one chapter from the animation of a simulated run: the chapter whose title contains this text.
    chapter_title_part: str
    make_scenario: Callable[[int], Scenario]  # Builds the scenario to simulate from a random seed.
    # If a node's name is given here, such as "n1", the lesson uses only simulated runs in which that node was elected.
    # This is needed if the lesson's text mentions the leader by name.
    required_leader: str = ""
    # If this is set, the tutorial shows the simulated run only from this time on, and skips the setup before it.
    start_ns: int | None = None


def _make_random_scenario(
    seed: int, *, faults: tuple[str, ...] = (), nodes: int = 3, rate: int = 30, conditions: Conditions | None = None
) -> Scenario:
    plan = Plan(cluster="sim", nodes=nodes, concurrency=4, seconds=10, rate=rate, faults=faults, seed=seed)
    scenario = generate_scenario(plan)
    return replace(scenario, conditions=conditions) if conditions else scenario


def _make_bank_scenario(seed: int, *, build: str) -> Scenario:
    """Returns a scenario with two simultaneous withdrawals from one bank account.

    The tutorial shows the Raft log, but the initial balance does not appear in any log entry. So the scenario starts
    with a transfer of 0, which changes nothing but adds an entry that shows the balance.
    """
    empty_transfer = {"from": SHARED_ACCOUNT, "to": SHARED_ACCOUNT, "amount": 0}
    first_operation = PlannedOp(SECOND // 2, len(WITHDRAWALS), BANK_WORKLOAD, "transfer", BANK_KEY, empty_transfer)
    scenario = build_withdrawal_scenario(build, seed)
    return replace(scenario, operations=(*(scenario.operations or ()), first_operation))


def _make_stale_read_scenario(seed: int) -> Scenario:
    """Returns a scenario that sets X to 50, isolates the leader n1, writes 90 through n2, and then reads from n1."""
    plan = Plan(cluster="sim", nodes=3, concurrency=3, workloads=("register",), seed=seed, build=STALE_READ_BUILD)
    partition = Fault("cut", "partition", "isolate", ("n1",), {"order": plan.node_ids}, SECOND, 4 * SECOND)
    operations = (
        PlannedOp(SECOND // 2, 0, "register", "write", "X", 50),
        PlannedOp(2 * SECOND, 1, "register", "write", "X", 90),
        PlannedOp(3 * SECOND, 0, "register", "read", "X"),
    )
    return Scenario(plan, Conditions(), (partition,), operations, black_box=True)


LESSONS = (
    Lesson(
        "1. An election, after a split vote",
        "A node that no longer hears from its leader first asks whether the others would vote for it, and then starts"
        " an election. Here several nodes start one at once, and each votes for itself, so none has a majority. Then"
        " each waits for a random time, and one of them is first. Elections are numbered: the number is the term.",
        "A split vote",
        partial(_make_random_scenario, nodes=4, conditions=HIGH_LATENCY),
    ),
    Lesson(
        "2. The life of a write",
        "The leader puts the write into its log, the numbered list of all writes, and the other nodes copy it. As soon"
        " as a majority has the write on disk, it is committed. Only then does the client get its response.",
        "The life of an entry",
        _make_random_scenario,
    ),
    Lesson(
        "3. A log is repaired",
        "While a leader was cut off, it put writes into its log that no other node could copy. When it is connected"
        " again, the log of the new leader replaces them.",
        "is repaired",
        partial(_make_random_scenario, faults=("partition:isolate-leader",), rate=60),
    ),
    Lesson(
        "4. A snapshot",
        "A node was cut off for so long that the others have dropped the entries that it lacks. It gets a copy of the"
        " state instead.",
        "A snapshot for",
        partial(_make_random_scenario, faults=("snapshot", "partition:isolate-leader"), rate=300),
    ),
    Lesson(
        "5. Members change",
        "One node is leaving. Until it has left, every decision needs two majorities: one of the old members, and one"
        " of the new ones. So there are never two leaders.",
        "leaves",
        partial(_make_random_scenario, faults=("members",)),
    ),
    Lesson(
        "6. Two withdrawals at once",
        "An account holds 100. Two clients withdraw 70 and 50 at the same time, at two nodes. Both withdrawals get a"
        " place in the log, with the condition that the balance is still 100. When the second one is applied, this is"
        " no longer true, so it changes nothing.",
        "All updates",
        partial(_make_bank_scenario, build="current"),
        required_leader=REQUIRED_LEADER,
        start_ns=SECOND,
    ),
    Lesson(
        "7. The same with a planted bug",
        "The balance is checked before the write has its place in the log, and the write has no condition. Both"
        " clients are paid: 120 out of 100.",
        "All updates",
        partial(_make_bank_scenario, build=BUGGY_BANK_BUILD),
        required_leader=REQUIRED_LEADER,
        start_ns=SECOND,
    ),
    Lesson(
        "8. A stale read",
        "n1 has a planted bug: it serves reads without asking a majority whether it still leads. It is cut off, does"
        " not know that another node leads, and answers 50, although 90 has replaced it. A correct leader would ask,"
        " reach no majority, and not answer.",
        "Where it broke",
        _make_stale_read_scenario,
        required_leader="n1",
        start_ns=0,
    ),
)


def write_raft_lessons_page(args: LessonsArgs) -> None:
    folder, progress = Path(args.out), make_progress_reporter()
    require_writable_results_dir(folder)
    chapters = []
    for lesson in LESSONS:
        progress.print_message(lesson.title)
        chapters.append(simulate_raft_tutorial_example(lesson))
    folder.mkdir(parents=True, exist_ok=True)
    html = render_run_animation_page(Walkthrough(chapters), "Raft in eight lessons", "", Outcome.PASS, autoplay=True)
    page = write_atomically(folder / PAGE_NAME, html)
    if args.json:
        print_json({"page": str(page), "lessons": [chapter.title for chapter in chapters]})
    else:
        print_plain(str(page))


def simulate_raft_tutorial_example(lesson: Lesson) -> Chapter:
    """Returns an excerpt from a simulated run that illustrates one lesson of the Raft tutorial.

    Tries one seed after another until a run contains the situation that the lesson describes.
    """
    for seed in range(1, MAX_SEEDS_PER_LESSON):
        with TemporaryDirectory(prefix="splitbrain-") as folder:
            scenario = lesson.make_scenario(seed)
            record = run_scenario(replace(scenario, plan=replace(scenario.plan, out=folder)), SilentProgress())
            chapters = build_step_by_step_animation(read_run(Path(record.run))).chapters
        matching = [chapter for chapter in chapters if lesson.chapter_title_part in chapter.title]
        has_leader = any(f"election of {lesson.required_leader}" in chapter.title.lower() for chapter in chapters)
        if matching and has_leader:
            steps = [step for step in matching[0].steps if lesson.start_ns is None or step.at_ns >= lesson.start_ns]
            return Chapter(lesson.title, lesson.text, steps)
    raise RuntimeError(f"{lesson.title}: this did not happen in {MAX_SEEDS_PER_LESSON} runs")
