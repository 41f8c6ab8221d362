"""What an adapter says of operations whose answer never came: the one thing on which a verdict about a store depends.

The clients of one node lose their responses, while those of another node, the witness, see what happened. A cluster of
one node has no witness, so the effects are only read afterwards, and a repeated write goes unnoticed.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import nullcontext
from typing import Any

from splitbrain.harness.adapter_check.findings import AdapterFindings
from splitbrain.harness.adapter_check.fixture import FRESH_SECONDS, NOT_DONE, CheckFixture, ClientAnswer, holding
from splitbrain.harness.adapter_check.update_probes import Case, cases, open_connections, times
from splitbrain.harness.adapters.return_values import format_value

PATIENCE = (1.0, 2.0, 4.0)  # seconds for an operation that is not answered; longer if the witness was too slow for that
LATE_SECONDS = 1.0  # for a client that tries again behind our back
LINGER_SECONDS = 3.0  # for the same to try in vain, a few times
ARRIVAL_SECONDS = 2.0  # for what was sent into a cut to arrive after its end, as TCP has it
CUT_SECONDS = 0.7
UNWITNESSED_SECONDS = 0.5  # for updates to take effect, if there is no witness to see when they have
RECOVERY_SECONDS = 10.0

NOBODY_KNOWS = "Raise NotDone only for what the store itself has refused, and let every other exception pass"
DO_NOT_CATCH = "Let exceptions pass: they mean that the outcome is unknown"
NO_RETRIES = (
    "Turn off retries in the client library and in the adapter: Splitbrain itself tries again where that is safe"
)
CLOSE = "Give up a connection after an error: connect() opens another one"
PAST = "Connect to the nodes by node.host only: faults do not hit connections that take another way"

Lot = tuple[Collection[str], int]
"""Updates that are asked together, by name, or () for all; and how many answers are not lost."""


def lost_answers(bench: CheckFixture, findings: AdapterFindings, *, breaks: bool) -> None:
    """Updates take effect, and their answers are lost; their connections stay silent, or break.

    Of an operation with several steps, such as reading and then writing, only the last answer must be lost.
    """
    several: list[Lot] = []
    if idle := _lose_in_time(bench, findings, [((), 0)], breaks=breaks):
        asked = cases(bench, findings, idle)
        open_connections(
            bench, len(asked), bench.home
        )  # those to nodes that were not asked are broken, too, and fail once
        for case in asked:
            answers = sum(bench.answering(case.update.f, case.key, case.update.value, home=bench.home).values())
            if answers > 1:
                several.append(((case.update.name,), answers - 1))
    _lose_in_time(bench, findings, several, breaks=breaks)


def _lose_in_time(bench: CheckFixture, findings: AdapterFindings, lots: list[Lot], *, breaks: bool) -> set[str]:
    """The names of updates that did not take effect meanwhile. It is done again where the witness was too slow for one that did."""
    idle: set[str] = set()
    for patience in PATIENCE if lots else ():
        lost = []
        for only, but_for in lots:
            asked = cases(bench, findings, only)
            lost.append((asked, *_lose(bench, asked, patience, breaks=breaks, but_for=but_for)))
        bench.wait(LATE_SECONDS)
        late = []
        for lot, (asked, told, seen, in_time) in zip(lots, lost, strict=True):
            again = []
            for case, said, often in zip(asked, told, times(bench, asked), strict=True):
                # An element that a queue has handed out may come back, so only a lasting effect counts.
                happened = often > 0 or (case in seen and case.update.undo is not None)
                # After a break a second try may have been answered; and some of many answers may be to other questions.
                answered = said.ok and said.attempts == 1 and (case in seen or not breaks) and not lot[1]
                if happened and often > _once(case, seen) and said.became != NOT_DONE:
                    again.append(case.update.name)
                else:
                    _judge(findings, case, said, happened=happened, answered=answered)
                idle = idle - {case.update.name} if case in seen else idle | {case.update.name}
                in_time = in_time and not (happened and case.update.undo and case not in seen)
            if again:
                _happened_again(bench, findings, again, lot[1])
            if bench.has_witness and not in_time:
                late.append(lot)
        lots = late
        if not lots:
            break
    return idle


def _once(case: Case, seen: list[Case]) -> int:
    """How often an update shows that took effect once: a witness that has seen it may have undone it."""
    return 0 if case in seen and case.update.undo else 1


def _lose(
    bench: CheckFixture, asked: list[Case], patience: float, *, breaks: bool, but_for: int, once: bool = False
) -> tuple[list[ClientAnswer], list[Case], bool]:
    """What the client says of each update, which of them were seen, and whether they were undone while it still waited.

    `once`: then the client can say nothing more to any node.
    """
    open_connections(bench, len(asked), bench.home)
    with bench.deaf(bench.home, but_for=but_for) as network:
        end = bench.now() + patience
        operations = [
            bench.begin_without_redirects(case.update.f, case.key, case.update.value, home=bench.home, seconds=patience)
            for case in asked
        ]
        seen, in_time = _witness(bench, asked, end)
        with bench.alone(bench.home) if once else nullcontext():
            if breaks:
                network.reset_connections(bench.answers_to(bench.home))
            if once or not breaks:
                bench.wait(patience, until=lambda: bench.ended(operations))
            if once:
                bench.wait(LINGER_SECONDS)
    return [bench.end(operation) for operation in operations], seen, in_time


def _witness(bench: CheckFixture, asked: list[Case], end: float) -> tuple[list[Case], bool]:
    """The updates that take effect, each of which is undone at once, so that a repetition will show; and whether that was done in time."""
    if not bench.has_witness:
        bench.wait(UNWITNESSED_SECONDS)
        return [], True
    seen: list[Case] = []
    in_time = True
    while len(seen) < len(asked) and bench.now() < end:
        missing = [case for case in asked if case not in seen]
        new = [case for case, often in zip(missing, times(bench, missing), strict=True) if often]
        undone = [(case.update.undo[0], case.key, case.update.undo[1]) for case in new if case.update.undo]
        bench.update_all(undone, home=bench.witness)
        seen += new
        in_time = in_time and (not new or bench.now() < end)
    return seen, in_time


def _judge(findings: AdapterFindings, case: Case, told: ClientAnswer, *, happened: bool, answered: bool) -> None:
    """What the client said, against what was seen."""
    if happened and told.became == NOT_DONE:
        says = f"says that nothing happened, but the update took effect and only its response was lost: {told.error}"
        findings.add(case.update.f, says, NOBODY_KNOWS)
    elif answered:
        findings.add(case.update.f, "returns normally although its answer was lost", DO_NOT_CATCH)


def _happened_again(bench: CheckFixture, findings: AdapterFindings, names: list[str], but_for: int) -> None:
    """Updates took effect twice. If they do so although their clients can send them only once, that is the store's doing."""
    again = cases(bench, findings, names)
    _, seen, _ = _lose(bench, again, PATIENCE[0], breaks=True, but_for=but_for, once=True)
    bench.wait(LATE_SECONDS)
    for case, often in zip(again, times(bench, again), strict=True):
        twice = "the list has the element twice" if case.update.reader == "elements" else "it took effect twice"
        what = "an overwritten value came back" if case.update.undo else twice
        store = "the store carries out one request twice" if often > _once(case, seen) else ""
        findings.add(case.update.f, f"is sent again after its answer was lost: {what}", NO_RETRIES, store)


def late_answers(bench: CheckFixture, findings: AdapterFindings) -> None:
    """An answer that comes too late is not taken for that of the next operation, and clients go on."""
    for read, update in findings.sound(bench.pairs):
        keys = [bench.key() for _ in range(4)]
        for number, key in enumerate(keys, start=1):
            bench.need(update, key, number, home=bench.witness)
            bench.until(read, key, holding(read, number), home=bench.home, seconds=FRESH_SECONDS)
        open_connections(bench, 2, bench.home)
        with bench.deaf(bench.home):
            bench.together([(read, keys[0], None), (update, keys[1], 5)], home=bench.home, seconds=CUT_SECONDS)
        end = bench.now() + RECOVERY_SECONDS
        told = bench.together([(read, key, None) for key in keys[2:]], home=bench.home)
        while not all(each.ok for each in told) and bench.now() < end:
            told = bench.together([(read, key, None) for key in keys[2:]], home=bench.home)
        for number, each in enumerate(told, start=3):
            expected = holding(read, number)
            if each.ok and each.value == expected:
                continue
            # A client elsewhere, which has lost nothing, asks the same node.
            other = bench.end(bench.begin(read, keys[number - 1], home=bench.witness, prefer=bench.home))
            store = "" if other.ok and other.value == expected else "the store answers nobody rightly after that"
            if each.ok:
                says = f"returns {format_value(each.value)} instead of {format_value(expected)} after an earlier answer came late"
            else:
                says = f"never succeeds again after an answer was lost: {each.error}"
            findings.add(read, says, CLOSE, store)


def cut_off(bench: CheckFixture, findings: AdapterFindings) -> None:
    """Clients that reach no node are answered nothing, and do not say that nothing happened if it may still happen."""
    asked = cases(bench, findings)
    readers = [(read, update, bench.key()) for read, update in findings.sound(bench.pairs)]
    for _, update, key in readers:
        bench.need(update, key, 1, home=bench.witness)
    open_connections(bench, len(asked) + len(readers), bench.home)
    bench.together([(read, key, None) for read, _, key in readers], home=bench.home)  # by those who ask again below
    operations = [(read, key, None) for read, _, key in readers]
    operations += [(case.update.f, case.key, case.update.value) for case in asked]
    with bench.alone(bench.home):
        if bench.has_witness:
            bench.update_all([(update, key, 2) for _, update, key in readers], home=bench.witness)
        told = bench.together(operations, home=bench.home, seconds=CUT_SECONDS)
        happened = times(bench, asked) if bench.has_witness else [0] * len(asked)
    for (read, _, _), each in zip(readers, told, strict=False):
        if each.ok:
            _answered_alone(findings, read, each.value)
    updates = list(zip(asked, told[len(readers) :], happened, strict=True))
    for case, each, there in updates:
        if there:
            findings.add(case.update.f, "takes effect although its client was cut off from every node", PAST)
        elif each.ok:
            says = "returns normally although its client was cut off from every node"
            findings.add(case.update.f, says, DO_NOT_CATCH)
    _arrive_late(bench, findings, [case for case, each, _ in updates if each.became == NOT_DONE])
    if bench.can("increase"):  # there may be one counter for all keys, and so for the next step
        bench.wait(ARRIVAL_SECONDS)


def _answered_alone(findings: AdapterFindings, read: str, value: Any) -> None:
    """A read was answered though no node could have done it: by whom shows in what it returned."""
    says = f"returns {format_value(value)} although its client was cut off from every node"
    if value in (2, [1, 2]):  # written while it was cut off
        findings.add(read, says, PAST)
    elif value in (1, [1]):
        findings.add(read, f"{says}: it had read this before", "Ask the node each time, and do not cache its answers")
    else:
        findings.add(read, f"{says}, and the store has another value", DO_NOT_CATCH)


def _arrive_late(bench: CheckFixture, findings: AdapterFindings, denied: list[Case]) -> None:
    """What was sent into a cut may still arrive: whoever says that it never will is wrong."""
    end = bench.now() + ARRIVAL_SECONDS
    while denied and bench.now() < end:
        for case, often in zip(denied, times(bench, denied), strict=True):
            if often > 0:
                says = "says that nothing happened while its client was cut off, but it took effect after the cut"
                findings.add(case.update.f, says, NOBODY_KNOWS)
        denied = [case for case in denied if not findings.about(case.update.f)]
        bench.wait(0.2)
