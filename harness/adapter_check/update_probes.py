"""Every operation that an adapter can have: what it answers while nothing is broken, and how others see that it took effect.

docs/systems.md says what each of them does. A new operation gets a line in both tables. Keys are made for each use, but adapters
of stores that have one set, or one counter, may ignore them.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Any

import msgspec

from splitbrain.harness.adapter_check.findings import AdapterFindings
from splitbrain.harness.adapter_check.fixture import (
    FRESH_SECONDS,
    LOOK_SECONDS,
    PATIENCE,
    UNKNOWN,
    CheckFixture,
    NoResponseError,
)
from splitbrain.harness.adapters.client_group import READ_OPERATIONS, RECEIVE
from splitbrain.harness.adapters.return_values import ACCOUNTS, OPENING_BALANCE, format_value

REFUSED = "NotDone or False"  # as it stands in a sentence
LONGEST = 10  # elements of a queue: one that never ends is wrong
FINDING = 5  # operations until a client has found the leader
AGAIN_SECONDS = 20.0  # until an element comes again that a lost client had: see docs/workloads.md
SOON = 1.0  # seconds for an operation that has to be refused: one that is not `final` is tried again until then
GIVES_BACK = {"dequeue": "enqueue", "pop": "push"}
RELEASES = {"acquire": "release", "acquire-again": "release-again", "acquire-fenced": "release-fenced"}
NOT_AS_SAID = "Compare the method with its description in docs/systems.md"

Ask = tuple[str, Any]
"""An operation and its value."""


Script = tuple[tuple[str, Any, Any], ...]
"""Operations with their values, and what each has to answer."""


class Update(msgspec.Struct, frozen=True):
    """An operation that changes something, and how that shows."""

    f: str
    value: Any
    reader: str  # the operation by which others see it
    shows: Callable[[Any], int]  # how often it took effect, by what they see
    before: tuple[Ask, ...] = ()  # what makes a key ready
    undo: Ask | None = None  # what hides the effect, so that a repetition shows; None: each one does anyway
    looks_for: Any = None  # the value with which `reader` is asked

    @property
    def name(self) -> str:
        """Which one this is: transactions have two."""
        return f"{self.f} {self.value[0][0]}" if self.f == "transact" else self.f


class Case(msgspec.Struct, frozen=True):
    """An update at a key that is ready for it."""

    update: Update
    key: str
    shown: int = 0  # how often it seemed to have taken effect before it was asked: a counter need not begin at 0


def updates(mark: int) -> Iterator[Update]:
    """One for each operation that changes something; `mark` is a number that nothing else writes. 0 leaves counters as they are."""

    def there(found: Any) -> int:
        return found.count(mark) if isinstance(found, list) else int(found == mark)

    yield Update("write", mark, "read", there, undo=("write", 1))
    yield Update("cas", [1, mark], "read", there, (("write", 1),), ("write", 1))
    yield Update("delete", None, "read", lambda found: found is None, (("write", 1),), ("write", 1))
    yield Update("append", mark, "elements", there)
    yield Update("append-twice", mark, "elements", there)
    yield Update("write-pair", mark, "read-pair", there, undo=("write-pair", 1))
    yield Update("cas-pair", [1, mark], "read-pair", there, (("write-pair", 1),), ("write-pair", 1))
    read = [["r", "", None]]
    yield Update("transact", [["append", "", mark]], "transact", lambda found: there(found[0][2] or []), looks_for=read)
    undo = "transact", [["w", "", 1]]
    yield Update("transact", [["w", "", mark]], "transact", lambda found: there(found[0][2]), (), undo, read)
    money = {"from": ACCOUNTS[0], "to": ACCOUNTS[1], "amount": 2}
    yield Update("transfer", money, "balances", lambda found: (OPENING_BALANCE - found[ACCOUNTS[0]]) // 2)
    yield Update("increase", min(mark, 2), "total", lambda found: found // 2)
    yield Update("add", mark, "members", there)
    yield Update("broadcast", mark, "messages", there)
    yield Update("insert", 2, "contains", int, (), ("remove", 2), 2)
    yield Update("remove", 2, "contains", lambda found: not found, (("insert", 2),), ("insert", 2), 2)
    for puts, takes in (("enqueue", "dequeue"), ("push", "pop")):
        yield Update(puts, mark, takes, there)
        yield Update(takes, None, takes, lambda found: 2 - len(found), ((puts, 1), (puts, 2)))
    for acquire, holder in (("acquire", 2), ("acquire-again", 2), ("acquire-fenced", None)):
        other = holder and holder + 1
        release = RELEASES[acquire], holder
        yield Update(acquire, holder, acquire, int, (), release if holder else None, other)
        if holder:  # else only the client that has it can release it
            yield Update(release[0], holder, acquire, lambda found: not found, ((acquire, holder),), looks_for=other)


def opening(bench: CheckFixture) -> Update | None:
    """One that can be asked at any key, with what reads it; None if the adapter has none."""
    return next((each for each in updates(0) if not each.before and _can(bench, each)), None)


def _can(bench: CheckFixture, update: Update) -> bool:
    steps = update.f != "transact" or update.value[0][0] in bench.steps
    return bench.can(*_needed(update)) and steps


def _needed(update: Update) -> list[str]:
    """All operations that it takes to try one."""
    return [update.f, update.reader, *[f for f, _ in (*update.before, *([update.undo] if update.undo else ()))]]


def open_connections(bench: CheckFixture, clients: int, home: str) -> None:
    """Lets clients find the node that does what they ask, and introduce themselves there."""
    first = opening(bench)
    assert first is not None
    bench.together([(first.reader, bench.key(), first.looks_for) for _ in range(clients)], home=home)
    for _ in range(FINDING):
        told = bench.together([(first.f, bench.key(), first.value) for _ in range(clients)], home=home)
        if all(each.ok and each.attempts == 1 for each in told):
            return


def cases(bench: CheckFixture, findings: AdapterFindings, only: Collection[str] = ()) -> list[Case]:
    """One for each update that the adapter has, or for those of these names, ready to be asked. Raises `Unclear`."""
    chosen = [
        Case(update, bench.key())
        for update in updates(bench.number())
        if (not only or update.name in only) and _can(bench, update) and not findings.about(*_needed(update))
    ]
    for place in range(2):  # nothing takes more than two steps before
        before = [(case, case.update.before[place]) for case in chosen if len(case.update.before) > place]
        bench.update_all([(f, case.key, value) for case, (f, value) in before], home=bench.witness)
    shown = times(bench, chosen)
    return [msgspec.structs.replace(case, shown=often) for case, often in zip(chosen, shown, strict=True)]


def times(bench: CheckFixture, asked: Sequence[Case]) -> list[int]:
    """How often each update took effect, as a witness sees it, who leaves everything as it was. Raises `Unclear`."""
    plain = [case for case in asked if case.update.reader not in {*GIVES_BACK, *RELEASES}]
    looks = [(case.update.reader, case.key, case.update.looks_for) for case in plain]
    found = dict(zip([case.key for case in plain], bench.read_all(looks), strict=True))
    for case in asked:
        if case.update.reader in GIVES_BACK:
            found[case.key] = _taken(bench, case.update.reader, case.key)
        elif case.update.reader in RELEASES:
            found[case.key] = _is_held(bench, case.update.reader, case.key, case.update.looks_for)
    return [int(case.update.shows(found[case.key])) - case.shown for case in asked]


def _taken(bench: CheckFixture, takes: str, key: str) -> list[Any]:
    """All elements of a queue or a stack, which are put back."""
    taken: list[Any] = []
    while len(taken) < LONGEST and (element := bench.need(takes, key, home=bench.witness)) is not None:
        taken.append(element)
    for element in taken if takes == "dequeue" else reversed(taken):
        bench.need(GIVES_BACK[takes], key, element, home=bench.witness)
    return taken


def _is_held(bench: CheckFixture, acquire: str, key: str, holder: Any) -> bool:
    """Whether somebody has a lock, by whether another holder can get it, who releases it again."""
    told = bench.do(acquire, key, holder, home=bench.witness, seconds=SOON)
    if told.became == UNKNOWN:
        raise NoResponseError(acquire, told.error, holder)
    if told.ok:
        bench.need(RELEASES[acquire], key, holder, home=bench.witness)
    return not told.ok


def _holds(*elements: int) -> Callable[[Any, list[Any]], bool]:
    """A set may have more elements, and any order."""
    return lambda found, _: set(elements) <= set(found or ())


def _new(found: Any, before: list[Any]) -> bool:
    return all(found != each for each in before)


def _greater(found: Any, before: list[Any]) -> bool:
    return all(found > each for each in before if isinstance(each, int))


def _balances(first: int, second: int) -> dict[str, int]:
    return {**dict.fromkeys(ACCOUNTS, OPENING_BALANCE), ACCOUNTS[0]: first, ACCOUNTS[1]: second}


def _transfer(amount: int) -> dict[str, Any]:
    return {"from": ACCOUNTS[0], "to": ACCOUNTS[1], "amount": amount}


DONE = "anything"  # is right, as long as it is done
LEFT = "without acknowledgement"  # how an element is received
SCRIPTS: tuple[Script, ...] = (
    (("write", 1, DONE), ("delete", None, DONE), ("read", None, None)),
    (("write", 1, DONE), ("peek", None, 1)),
    (("append-twice", 1, DONE), ("append-twice", 2, DONE), ("elements", None, [1, 2])),
    (
        *(("read-pair", None, None), ("write-pair", 1, DONE), ("cas-pair", [5, 6], REFUSED)),
        *(("cas-pair", [1, 2], DONE), ("read-pair", None, 2)),
    ),
    (
        ("transact", [["append", "", 1], ["append", "", 2]], DONE),
        ("transact", [["r", "", None], ["append", "", 3], ["r", "", None]], [[1, 2], [1, 2, 3]]),
    ),
    (
        ("transact", [["r", "", None], ["w", "", 1]], [None]),
        ("transact", [["r", "", None], ["w", "", 2], ["r", "", None]], [1, 2]),
    ),
    (
        *(("balances", None, _balances(100, 100)), ("transfer", _transfer(30), DONE)),
        *(("transfer", _transfer(71), REFUSED), ("balances", None, _balances(70, 130))),
    ),
    (("increase", 2, DONE), ("increase", 3, DONE), ("total", None, 5)),
    (("add", 1, DONE), ("add", 2, DONE), ("members", None, _holds(1, 2))),
    (("broadcast", 1, DONE), ("broadcast", 2, DONE), ("messages", None, _holds(1, 2))),
    (
        *(("contains", 1, False), ("insert", 1, True), ("insert", 1, False), ("contains", 1, True)),
        *(("remove", 1, True), ("remove", 1, False), ("contains", 1, False)),
    ),
    (("enqueue", 1, DONE), ("enqueue", 2, DONE), *(("dequeue", None, each) for each in (1, 2, None))),
    (("enqueue", 1, DONE), (RECEIVE, LEFT, DONE), (RECEIVE, None, lambda found, _: found is not None)),
    (("push", 1, DONE), ("push", 2, DONE), *(("pop", None, each) for each in (2, 1, None))),
    (
        *(("acquire", 1, DONE), ("acquire", 2, REFUSED), ("acquire", 1, REFUSED), ("release", 2, REFUSED)),
        *(("release", 1, DONE), ("acquire", 2, DONE)),
    ),
    (
        *(("acquire-again", 1, DONE), ("acquire-again", 1, DONE), ("release-again", 1, DONE)),
        *(("acquire-again", 2, REFUSED), ("release-again", 1, DONE), ("acquire-again", 2, DONE)),
    ),
    (
        *(("acquire-fenced", None, DONE), ("acquire-fenced", None, REFUSED)),
        *(("release-fenced", None, DONE), ("acquire-fenced", None, _greater)),
    ),
    (("generate", None, DONE), ("generate", None, _new), ("generate", None, _new)),
)
"""What clients do at one key, one after the other, and what each is answered."""


def scripts(bench: CheckFixture) -> list[Script]:
    """Those for which the adapter has the operations."""
    return [script for script in SCRIPTS if bench.can(*[f for f, *_ in script])]


def answers(bench: CheckFixture, findings: AdapterFindings) -> None:
    """Operations do what they are for, and say so."""
    for script in scripts(bench):
        if not findings.about(*[f for f, *_ in script]):
            _play(bench, findings, script)


def _play(bench: CheckFixture, findings: AdapterFindings, script: Script) -> None:
    if {step[0] for f, value, _ in script if f == "transact" for step in value} - {"r", *bench.steps}:
        return
    key, before, done = bench.key(), list[Any](), list[str]()
    for f, value, expected in script:
        told = bench.do(f, key, value, seconds=SOON if expected == REFUSED else PATIENCE)
        end = bench.now() + (AGAIN_SECONDS if f == RECEIVE else FRESH_SECONDS)
        while told.ok and _is_old(f, told.value, expected, before) and bench.now() < end:
            bench.wait(LOOK_SECONDS)
            told = bench.do(f, key, value)
        if told.became == UNKNOWN or (not told.ok and expected != REFUSED):
            raise NoResponseError(f, told.error)
        found = _reads(told.value) if told.ok else REFUSED
        if not _fits(found, expected, before):
            wanted = (
                ""
                if callable(expected)
                else f" instead of {format_value(expected) if expected != REFUSED else REFUSED}"
            )
            after = f" after {', '.join(done)}" if done else ""
            findings.add(f, f"returns {format_value(found)}{wanted}{after}", NOT_AS_SAID, "the store's answer is wrong")
            return
        before.append(found)
        done.append(f.replace("-", "_") + (f"() {LEFT}" if value == LEFT else "()"))


def _reads(found: Any) -> Any:
    """Of a transaction only what it has read."""
    steps = isinstance(found, list) and found and all(isinstance(each, list) for each in found)
    return [value for what, _, value in found if what == "r"] if steps else found


def _fits(found: Any, expected: Any, before: list[Any]) -> bool:
    if callable(expected):
        return bool(expected(found, before))
    return bool(found == expected or (expected == DONE and found != REFUSED))


def _is_old(f: str, found: Any, expected: Any, before: list[Any]) -> bool:
    """Whether a read is not as it should be yet: nodes may lag behind."""
    reads = f.replace("-", "_") in {*READ_OPERATIONS, "peek"} or (f in {*GIVES_BACK, RECEIVE} and found is None)
    return reads and not _fits(found, expected, before)
