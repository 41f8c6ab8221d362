"""What an adapter must get right while nothing is broken: values, refusals, clients that ask at the same time, fresh reads.

Each check raises `Unclear` if an operation is not answered: then it is made again, and if it never can be made, that is a finding, too.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import nullcontext
from typing import Any, NamedTuple

from splitbrain.harness.adapter_check.findings import AdapterFindings
from splitbrain.harness.adapter_check.fixture import (
    FRESH_SECONDS,
    UNKNOWN,
    CheckFixture,
    ClientAnswer,
    NoResponseError,
    holding,
)
from splitbrain.harness.adapter_check.update_probes import opening
from splitbrain.harness.adapters.return_values import format_value

VALUES = (7, 10, 1_000_003, 4_294_967_311)  # a long run reaches the last one, which has more than 32 bits
HELD_SECONDS = 0.3  # for several clients to have asked before the first of them is answered
OVERLAPPING = 6  # clients that ask at the same time

NO_STATE = "Do not keep the state of an operation in `self`, nor in a connection that several clients share"
NO_MEMORY = "Ask the node each time, and do not cache its answers"
OLD = "the store has lost the write, or answers with an old state"
CONCURRENCY_BUG = "the store is wrong about clients that ask at the same time"
# A store that has too many clients may refuse or close connections. That gets through while its responses are held back.
CONNECTION_ERROR = re.compile(r"connect-failed|broken: (Connection|BrokenPipe|RemoteDisconnected)|\w*ConnectionError")


class ConcurrencyProblem(NamedTuple):
    """Something that went wrong while several clients were active."""

    method: str
    says: str
    is_timeout: bool = False


class HeldOperation(NamedTuple):
    """An operation whose response was held back for a moment."""

    method: str
    answer: ClientAnswer
    ended_early: bool  # it ended before any response could arrive


def registers(bench: CheckFixture, findings: AdapterFindings) -> None:
    """What is written at a key, and nothing else, is read there."""
    key = bench.key()
    bench.need("write", f"{key}0", 1)  # a key that begins in the same way
    nothing = bench.need("read", key)
    if nothing == 1:
        says = f"returns for the key '{key}' what was written to '{key}0'"
        findings.add("read", says, "Look for the whole key, not for its beginning", "the store confuses keys")
    elif nothing is not None:
        says = f"returns {format_value(nothing)} for a key that was never written"
        findings.add("read", says, "Return None where there is nothing", _strange(nothing))
    for number, value in enumerate(VALUES):
        bench.need("write", key, value, home=bench.nodes[number % len(bench.nodes)])
        home = bench.nodes[(number + 1) % len(bench.nodes)]
        found = bench.until("read", key, value, home=home, seconds=FRESH_SECONDS)
        if found in VALUES[:number]:
            _is_old(bench, findings, "read", key, found, value, home=home)
        elif found != value:
            says = f"returns {format_value(found)} after '{value}' was written"
            advice = "Let write() store the text that it gets, and return the same text"
            if found is None and len(bench.nodes) > 1:
                advice += ". If the store does not replicate, test it with --nodes 1"
            findings.add("read", says, advice, _strange(found, value))


def _strange(found: Any, *written: int) -> str:
    """What is wrong with a store that returned this; "" if it is what was written, or nothing, in another form: that is for the adapter."""
    return "" if re.findall(r"-?\d+", str(found)) == [str(each) for each in written] else "the store changes values"


def _is_old(
    bench: CheckFixture, findings: AdapterFindings, read: str, key: str, found: Any, value: int, *, home: str
) -> None:
    """A client still reads what was there before. That is the adapter's memory if no node is asked, or if this one answers another client otherwise."""
    says = f"still returns {format_value(found)} {FRESH_SECONDS:g} s after another client wrote '{value}'"
    other_home = bench.witness if home == bench.home else bench.home
    elsewhere = bench.need(read, key, home=other_home, prefer=home)
    again = bench.need(read, key, home=home)
    store = elsewhere == again == found and not bench.asks_nobody(read, key=key, home=home)
    findings.add(read, says, NO_MEMORY, OLD if store else "")


def swaps(bench: CheckFixture, findings: AdapterFindings) -> None:
    """A compare-and-set takes place if and only if the expected value is there, and says so."""
    key = bench.key()
    bench.need("write", key, 1)
    if bench.do("cas", key, [2, 3]).ok:
        says = "returns True although another value was there"
        findings.add("cas", says, "Return whether the value was changed", "the store does not compare")
    told = bench.do("cas", key, [1, 2])
    if told.became == UNKNOWN:
        raise NoResponseError("cas", told.error)
    found = bench.until("read", key, 2, home=bench.witness, seconds=FRESH_SECONDS if told.ok else 0)
    if told.ok and found != 2:
        says = f"returns True, but {format_value(found)} is there instead of the new value"
        findings.add("cas", says, "Return True only if the store says that it changed the value", OLD)
    elif not told.ok:
        says = f"does not succeed although the expected value is there: {told.error}"
        findings.add("cas", says, "Compare with the text that write() has stored", "the store does not find it")


def lists(bench: CheckFixture, findings: AdapterFindings) -> None:
    """What is appended at a key stands there once, in order."""
    key = bench.key()
    if nothing := bench.need("elements", key):
        says = f"returns {format_value(nothing)} for a key without a list"
        findings.add("elements", says, "Return [] where there is nothing", _strange(nothing))
    for value in VALUES:
        bench.need("append", key, value)
    found = bench.until("elements", key, list(VALUES), home=bench.witness, seconds=FRESH_SECONDS)
    if found != list(VALUES):
        says = f"returns {format_value(found)} after {', '.join(map(str, VALUES))} were appended one by one"
        advice = "Return all elements in the order in which they were appended"
        findings.add("elements", says, advice, _strange(found, *VALUES) and "the store loses or changes elements")


def fresh(bench: CheckFixture, findings: AdapterFindings) -> None:
    """A client sees what others have written since it read last."""
    for read, update in findings.sound(bench.pairs):
        key = bench.key()
        bench.need(read, key, home=bench.home)
        for value in (1, 2):
            bench.need(update, key, value, home=bench.witness)
            expected = holding(read, *range(1, value + 1))
            found = bench.until(read, key, expected, home=bench.home, seconds=FRESH_SECONDS)
            if found != expected:
                _is_old(bench, findings, read, key, found, value, home=bench.home)


def addresses(bench: CheckFixture, findings: AdapterFindings) -> None:
    """Clients turn to the node that they are given, at least at first: else a run never sees what the others would answer."""
    first = opening(bench)
    assert first is not None
    answered = {
        node
        for home in bench.nodes
        for node in bench.answering(first.reader, bench.key(), first.looks_for, home=home, new=True)
    }
    if len(answered) == 1 and len(bench.nodes) > 1:
        only = f"all clients ask only {answered.pop()}, whichever node they are given"
        findings.notes.append(f"{only}: runs do not test the answers of the other nodes")


def at_once(bench: CheckFixture, findings: AdapterFindings) -> None:
    """Checks that each of several concurrent clients gets its own response.

    Clients of different nodes share nothing but the store. If they have the same problem, the store may be its cause.
    """
    one_process = [bench.home] * OVERLAPPING
    for read, update in findings.sound(bench.pairs):
        # The problem has to show twice: a busy machine may lose a request now and then, and the leader may change.
        if not _run_concurrently(bench, findings, read, update, one_process):
            continue
        problem = _run_concurrently(bench, findings, read, update, one_process)
        if problem is None:
            continue
        may_be_store = (
            problem.is_timeout
            or not bench.has_witness
            or _run_concurrently(bench, findings, read, update, bench.nodes) is not None
        )
        findings.add(problem.method, problem.says, NO_STATE, CONCURRENCY_BUG if may_be_store else "")


def _run_concurrently(
    bench: CheckFixture, findings: AdapterFindings, read: str, update: str, homes: Sequence[str]
) -> ConcurrencyProblem | None:
    """Lets one client of each home write its own key and then read it. Returns the first problem, if there is one."""
    keys = [bench.key() for _ in homes]
    writes = _hold_responses(bench, [(update, key, number) for number, key in enumerate(keys, start=1)], homes)
    reads = _hold_responses(bench, [(read, key, None) for key in keys], homes)
    for number, (key, write, result) in enumerate(zip(keys, writes, reads, strict=True), start=1):
        expected = holding(read, number)
        if not (write.answer.ok and result.answer.ok) or result.answer.value == expected:
            continue
        if bench.until(read, key, expected, home=bench.home, seconds=FRESH_SECONDS) != expected:
            return ConcurrencyProblem(update, "mixes up concurrent clients: one of them changed the value of another")
        if result.answer.value:  # an empty result was only stale
            return ConcurrencyProblem(read, "mixes up concurrent clients: one of them got the answer of another")
    return _explain_failures([operation for operation in (*writes, *reads) if not operation.answer.ok], findings)


def _explain_failures(failures: Sequence[HeldOperation], findings: AdapterFindings) -> ConcurrencyProblem | None:
    """Returns a failure that a busy store does not explain, if there is one.

    A store may reject concurrent requests ("database is locked"), and an adapter may always pass such an error on as an
    unknown outcome. That only gets a note. But an operation that fails before any response can arrive has failed in the
    client, and one that times out may have lost its response to another client.
    """
    says = "fails if several clients ask at the same time"
    for method, answer, ended_early in failures:
        if ended_early and not CONNECTION_ERROR.match(answer.error):
            return ConcurrencyProblem(method, f"{says}: {answer.error}")
    for method, answer, _ in failures:
        if answer.error.startswith("timeout"):
            return ConcurrencyProblem(method, f"{says}: {answer.error}", is_timeout=True)
    if failures:
        method, answer, _ = failures[0]
        note = f"{method}() can fail while other clients are active: {answer.error}"
        if answer.became == UNKNOWN:
            note += ". If the store guarantees that nothing happened then, raise NotDone: runs will check more"
        findings.notes.append(note)
    return None


def _hold_responses(
    bench: CheckFixture, requests: list[tuple[str, str, Any]], homes: Sequence[str]
) -> list[HeldOperation]:
    """Sends all requests before the first response may arrive, as far as the network can be controlled."""
    with bench.deaf(*homes) if bench.network else nullcontext():
        op_ids = [bench.begin(*request, home=home) for request, home in zip(requests, homes, strict=True)]
        bench.wait(HELD_SECONDS)
        ended_early = {op_id for op_id in op_ids if bench.network and bench.ended([op_id])}
    return [
        HeldOperation(method, bench.end(op_id), op_id in ended_early)
        for (method, _, _), op_id in zip(requests, op_ids, strict=True)
    ]
