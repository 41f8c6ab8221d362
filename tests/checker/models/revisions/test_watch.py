"""Tests the model `watch`: a wrong history of each kind, and random histories of a correct store."""

from __future__ import annotations

import cProfile
from collections.abc import Callable, Sequence
from random import Random
from typing import Any

import pytest

from splitbrain.checker import History, HistoryError, Verdict, check, make_model
from splitbrain.checker.models.catalog import infer_model_name
from splitbrain.checker.streaming import Checker
from tests.support.sampling import seeds, tiered_params

Step = tuple[str, str, Any, str, Any]
"""The function, key, argument, outcome and result of an operation."""
Events = list[dict[str, Any]]


def write(key: str, value: int, revision: int | None = None, outcome: str = "ok") -> Step:
    return "write", key, value, outcome, revision if outcome == "ok" else value


def delete(key: str, revision: int | None = None, outcome: str = "ok") -> Step:
    return "delete", key, None, outcome, revision


def watch(*events: Any, request: Any = None, **result: Any) -> Step:
    return "watch", "k", request, "ok", {"stream": "s", "start": 1, "events": list(events), **result}


def progress(revision: int) -> dict[str, int]:
    return {"progress": revision}


def check_steps(steps: Sequence[Step]) -> Verdict:
    events = [
        {"process": process, "type": event_type, "f": f, "key": key, "value": value}
        for process, (f, key, argument, outcome, result) in enumerate(steps)
        for event_type, value in (("invoke", argument), (outcome, result))
    ]
    return check(History.from_events(events), make_model("watch"))


UPDATES = [write("k1", 1, 2), write("k2", 2, 5), delete("k1", 6), write("other", 3, 7), write("k2", 4, 9)]
A, B, C, D = [2, "k1", 1], [5, "k2", 2], [6, "k1", None], [9, "k2", 4]
UNKNOWN_WRITE = write("k3", 5, outcome="info")
E, F = [10, "k3", 5], [11, "k4", 6]
FINAL_WAIT = {"watcher": 0, "until": 9, "resume": True}

WRONG_HISTORIES = [
    ("watch-missing-event/write", [watch(A, C, D)]),
    ("watch-missing-event/delete", [watch(A, B), watch(D)]),
    ("watch-missing-event/write", [watch(A, C, start=None)]),
    ("watch-missing-event/delete", [watch(A, B, D, kept_versions=1)]),
    ("watch-missing-event/write", [watch(A, C, kept_versions=2)]),
    (
        "watch-missing-event/write",
        [UNKNOWN_WRITE, write("k4", 6, 11), watch(E, start=10), watch(D, F, stream=2, start=7)],
    ),
    ("watch-resume-gap/write", [watch(C, D, start=3)]),
    ("watch-resume-gap/delete", [watch(D, start=6)]),
    ("watch-duplicate-event", [watch(A, B), watch(B, C)]),
    ("watch-duplicate-event", [watch(A, B, C, A)]),
    ("watch-reordered-events", [watch(A, C, B, D)]),
    ("watch-event-before-start", [watch(C, D, start=8)]),
    ("watch-wrong-key", [watch(A, B, C, [7, "other", 3])]),
    ("watch-early-progress", [watch(A, progress(5), B)]),
    ("watch-early-progress", [watch(A, progress(5))]),
    ("watch-progress-went-back", [watch(A, B, progress(4))]),
    ("watch-progress-went-back", [watch(A, progress(4), progress(3))]),
    ("watch-diverged", [UNKNOWN_WRITE, watch(A, [5, "k3", 5], C)]),
    ("watch-diverged", [UNKNOWN_WRITE, watch(E, start=10), watch([12, "k3", 5], stream=2, start=11)]),
    ("watch-diverged", [watch(A, [3, "k2", 2])]),
    ("value-from-nowhere", [watch(A, [3, "k1", 99])]),
    ("value-from-nowhere/delete-event", [watch(A, [3, "k1", None])]),
    ("value-from-nowhere", [watch(E, start=10), UNKNOWN_WRITE]),
    ("value-from-nowhere", [watch(E, start=10), write("k3", 5, 10)]),
    (
        "value-from-nowhere/delete-event",
        [delete("k2", outcome="info"), watch([10, "k2", None], [11, "k2", None], start=10)],
    ),
    ("refused-update-happened", [write("k3", 5, outcome="fail"), watch(E, start=10)]),
    ("revision-went-back", [write("k3", 5, 8), watch(A)]),
    ("revision-went-back", [write("k3", 5, 9), watch(D, start=9), watch([9, "k3", 5], stream=2, start=9)]),
    ("revision-went-back", [UNKNOWN_WRITE, watch([12, "k3", 5], start=12), write("k4", 6, 11)]),
    ("watch-diverged", [write("k3", 6, outcome="info"), UNKNOWN_WRITE, watch(E, [10, "k3", 6], start=10)]),
    ("watch-stalled", [watch(request=FINAL_WAIT, start=7, next=7)]),
]
RIGHT_HISTORIES = [
    [watch(A, B, C, D)],
    [watch(A), watch(), watch(B, progress(5), progress(5), C, progress(8))],
    [watch(C, D, start=None)],
    [watch(A, compacted=True), watch(C, D, stream=2, start=6)],
    [watch(C, D, kept_versions=1)],
    [watch(B, offset=1), watch(A, offset=0)],  # Two clients took events, and the second one completed first.
    [watch(A, offset=0), watch(C, D, offset=2)],  # The operation that took B has timed out.
    [UNKNOWN_WRITE, write("k4", 6, 11), watch(D, F, start=7)],
    [UNKNOWN_WRITE, write("k4", 6, 11), watch(D, E, F, start=7)],
    [delete("k2"), watch([10, "k2", None], start=10)],
    [write("k1", 7, outcome="info"), watch(B, D, start=3, kept_versions=1)],
    [watch(D, request=FINAL_WAIT, start=7, next=10)],
    [watch(A), watch(request=FINAL_WAIT, stream=2, start=3, next=6, compacted=True)],
]


@pytest.mark.parametrize("signature,steps", WRONG_HISTORIES)
def test_wrong_history_breaks_exactly_its_rule(signature: str, steps: list[Step]) -> None:
    verdict = check_steps([*UPDATES, *steps])
    signatures = [f"{rule}/{cause}".rstrip("/") for rule, row in verdict.anomalies.items() for cause in row["examples"]]
    assert (verdict.verdict, verdict.rule, signatures) == ("invalid", signature.partition("/")[0], [signature])
    assert verdict.first_impossible in verdict.core


@pytest.mark.parametrize("steps", RIGHT_HISTORIES)
def test_right_history_is_valid(steps: list[Step]) -> None:
    verdict = check_steps([*UPDATES, *steps])
    assert (verdict.verdict, verdict.anomalies) == ("valid", {})


def test_change_that_was_replaced_only_later_may_not_be_skipped() -> None:
    steps = [write("k1", 1, 2), write("k2", 2, 5), watch(B, kept_versions=1), delete("k1", 6)]
    assert check_steps(steps).rule == "watch-resume-gap"


@pytest.mark.parametrize(
    "kind,step",
    [
        ("watch-silent-stream", watch(request={"watcher": 0, "until": 9}, next=3)),
        ("watch-progress-before-start", watch(progress(9), stream=2, start=20)),
    ],
)
def test_allowed_anomaly_is_a_warning(kind: str, step: Step) -> None:
    verdict = check_steps([*UPDATES, watch(A), step])
    assert (verdict.verdict, list(verdict.anomalies), len(verdict.warnings)) == ("valid", [kind], 1)


@pytest.mark.parametrize(
    "steps",
    [[*UPDATES, watch()], [write("k1", 1), watch(A)], [delete("k1", 2), watch()], [UNKNOWN_WRITE, watch()]],
)
def test_history_that_could_hide_missing_events_is_unknown(steps: list[Step]) -> None:
    assert check_steps(steps).verdict == "unknown"


@pytest.mark.parametrize(
    "step", [watch([2, "k1"]), watch(A, begin=1), ("watch", "k", None, "ok", [A]), write("k", None, 1)]
)
def test_malformed_operation_is_rejected(step: Step) -> None:
    with pytest.raises(HistoryError):
        check_steps([step])


def test_two_streams_with_one_name_are_rejected_instead_of_accusing_the_store() -> None:
    with pytest.raises(HistoryError, match="starts at revision 1 and at revision 3"):
        check_steps([*UPDATES, watch(A, B), watch(B, C, start=3)])


def overwrite_one_key(count: int) -> list[Step]:
    writes = [write("k", revision, revision) for revision in range(1, count + 1)]
    return [*writes, watch([count, "k", count], kept_versions=1)]


def watch_each_key(count: int) -> list[Step]:
    steps: list[Step] = []
    for revision in range(1, count + 1):
        key = f"k{revision}."
        result = {"stream": 1, "start": 1, "events": [[revision, key, 0]]}
        steps += [write(key, 0, revision), ("watch", key, None, "ok", result)]
    return steps


def count_calls_of_check(steps: Sequence[Step]) -> int:
    with cProfile.Profile() as profile:
        assert check_steps(steps).verdict == "valid"
    return sum(entry.callcount for entry in profile.getstats())


@pytest.mark.parametrize("make_steps", [overwrite_one_key, watch_each_key])
def test_work_grows_about_linearly(make_steps: Callable[[int], list[Step]]) -> None:
    assert count_calls_of_check(make_steps(800)) < 6 * count_calls_of_check(make_steps(200))


def test_explanation_names_the_skipped_change_and_its_neighbours() -> None:
    explanation = check_steps([*UPDATES, watch(A, C)]).explanation
    assert explanation.startswith(
        "Watch s skipped revision 5 (write of 2 to k2). After revision 2, it continued with revision 6 (delete of k1)."
    )


def test_divergence_blames_the_watch_that_contradicts_the_acknowledgement() -> None:
    steps = [*UPDATES, UNKNOWN_WRITE, watch(A, B, C, stream="right"), watch(A, [5, "k3", 5], stream="wrong")]
    assert check_steps(steps).explanation.startswith("Watch wrong delivered revision 5 (write of 5 to k3) in place of")


class RandomStore:
    """Generates the history of a correct store. Updates overlap, fail and time out, and may take effect much later."""

    def __init__(self, seed: int, kept_versions: int | None) -> None:
        self.rng = Random(seed)
        self.kept_versions = kept_versions
        self.events: Events = []
        self.changes: list[list[Any]] = []
        self.unapplied: list[dict[str, Any]] = []
        self.responses: Events = []
        self.next_revisions: list[int] = []
        self.starts: list[int] = []

    def generate(self) -> Events:
        actions = (self.invoke_update, self.apply_update, self.respond, self.poll)
        for _ in range(400):
            self.rng.choice(actions)()
        return [*self.events, *self.responses]

    def invoke_update(self) -> None:
        value = self.rng.choice([None, len(self.events), len(self.events)])
        f = "delete" if value is None else "write"
        update = {"process": len(self.events), "f": f, "key": f"k{self.rng.randrange(8)}", "value": value}
        self.events.append({**update, "type": "invoke"})
        outcome = self.rng.choice(["ok", "ok", "ok", "info", "fail"])
        if outcome != "ok":
            self.responses.append({**update, "type": outcome})
        if outcome == "ok" or (outcome == "info" and self.rng.random() < 0.6):
            self.unapplied.append({**update, "type": outcome})

    def apply_update(self) -> None:
        if self.unapplied:
            update = self.unapplied.pop(self.rng.randrange(len(self.unapplied)))
            revision = self.newest_revision() + self.rng.choice([1, 1, 3])
            self.changes.append([revision, update["key"], update["value"]])
            if update["type"] == "ok":
                self.responses.append({**update, "value": revision})

    def newest_revision(self) -> int:
        return self.changes[-1][0] if self.changes else 0

    def respond(self) -> None:
        if self.responses:
            self.events.append(self.responses.pop(self.rng.randrange(len(self.responses))))

    def is_kept(self, change: list[Any]) -> bool:
        newer_count = sum(other[1] == change[1] and other[0] > change[0] for other in self.changes)
        return self.kept_versions is None or newer_count < self.kept_versions

    def poll(self) -> None:
        if not self.starts or self.rng.random() < 0.1:
            self.starts.append(self.rng.randint(1, self.newest_revision() + 3))
            self.next_revisions.append(self.starts[-1])
        stream = self.rng.randrange(len(self.starts))
        first = self.next_revisions[stream]
        last = min(self.newest_revision(), first + self.rng.randrange(20))
        events: list[Any] = [change for change in self.changes if first <= change[0] <= last and self.is_kept(change)]
        if last >= first and self.rng.random() < 0.3:
            events.append(progress(last))
        self.next_revisions[stream] = max(first, last + 1)
        result = {"stream": stream, "start": self.starts[stream], "events": events, "kept_versions": self.kept_versions}
        common = {"process": len(self.events), "f": "watch", "key": "k"}
        self.events += [{**common, "type": "invoke"}, {**common, "type": "ok", "value": result}]


@pytest.mark.thorough
@pytest.mark.parametrize("kept_versions", [None, 1, 3])
def test_random_history_of_a_correct_store_is_valid_at_every_moment(kept_versions: int | None) -> None:
    for seed in seeds(100):
        events = RandomStore(seed, kept_versions).generate()
        for length in (len(events) // 3, len(events) // 2):
            assert check(History.from_events(events[:length]), make_model("watch")).verdict != "invalid", seed
        assert check(History.from_events(events), make_model("watch")).verdict == "valid", seed


@pytest.mark.parametrize("rule", ["watch-missing-event", "watch-duplicate-event", "watch-reordered-events"])
@pytest.mark.parametrize("part", tiered_params(range(4), gate=[0]))
def test_one_wrong_event_in_a_random_history_is_found(rule: str, part: int) -> None:
    for seed in seeds(100)[part::4]:
        events = RandomStore(seed, None).generate()
        successes = [event for event in events if event["type"] == "ok"]
        acknowledged = {event["value"] for event in successes if event["f"] != "watch"}
        batches = [event["value"]["events"] for event in successes if event["f"] == "watch"]
        batch = next(batch for batch in batches if len(batch) > 3 and batch[1][0] in acknowledged)
        replacements = {
            "watch-missing-event": [batch[2]],
            "watch-duplicate-event": [batch[1], batch[1], batch[2]],
            "watch-reordered-events": [batch[2], batch[1]],
        }
        batch[1:3] = replacements[rule]
        checker = Checker(make_model("watch"))
        for event in events:
            checker.feed(event)
        assert checker.finish().verdict == "invalid", seed
        assert list(check(History.from_events(events), make_model("watch")).anomalies) == [rule], seed


def check_events(events: Events) -> Verdict:
    history = History.from_events(events)
    return check(history, make_model(infer_model_name(history)))


RESPONSE_STYLES: dict[str, Callable[[int, Any], dict[str, Any]]] = {
    "digits": lambda revision, _: {"value": str(revision)},
    "record": lambda revision, _: {"value": {"revision": revision}},
    "echo and field": lambda revision, value: {"value": value, "revision": revision},
    "count and field": lambda revision, _: {"value": 1, "resourceVersion": str(revision)},
    "only echo": lambda _, value: {"value": value},
    "only count": lambda *_: {"value": 1},
    "only status": lambda *_: {"value": 200},
}


def respell(events: Events, style: str) -> Events:
    arguments = {event["process"]: event.get("value") for event in events if event["type"] == "invoke"}
    respelled = [{**event, "f": {"write": "put", "delete": "remove"}.get(event["f"], "watch")} for event in events]
    for event in respelled:
        if event["type"] == "ok" and event["f"] != "watch":
            event.update(RESPONSE_STYLES[style](event["value"], arguments[event["process"]]))
    return respelled


@pytest.mark.parametrize("style", RESPONSE_STYLES)
@pytest.mark.parametrize("part", tiered_params(range(4), gate=[0]))
def test_style_of_the_responses_neither_accuses_a_store_nor_hides_a_gap(style: str, part: int) -> None:
    expected = ("unknown", "unknown") if style.startswith("only") else ("valid", "invalid")
    for seed in seeds(50)[part::4]:
        events = RandomStore(seed, None).generate()
        assert check_events(respell(events, style)).verdict == expected[0], seed
        successes = [event for event in events if event["type"] == "ok"]
        written = {event["value"] for event in successes if event["f"] == "write"}
        batches = [event["value"]["events"] for event in successes if event["f"] == "watch"]
        skipped = next(change for batch in batches for change in batch[:-1] if change[0] in written)
        for batch in batches:
            batch[:] = [change for change in batch if change != skipped]
        assert check_events(respell(events, style)).verdict == expected[1], seed


@pytest.mark.parametrize("kept_versions", tiered_params([None, 1, 3], gate=[3]))
def test_random_history_whose_deletes_have_no_revisions_is_valid(kept_versions: int | None) -> None:
    for seed in seeds(100):
        events = RandomStore(seed, kept_versions).generate()
        events = [{**event, "value": None} if event["f"] == "delete" else event for event in events]
        assert check_events(events).verdict == "valid", seed


def test_two_writes_of_a_key_at_one_revision_are_found_in_a_random_history() -> None:
    for seed in seeds(50):
        store = RandomStore(seed, None)
        events = store.generate()
        rival = Random(seed).choice([event for event in events if event["type"] == "ok" and event["f"] == "write"])
        twin = {**rival, "process": -1}
        for event in events:
            if event["type"] == "ok" and event["f"] == "watch":
                batch = event["value"]["events"]
                for index in [n for n, item in enumerate(batch) if isinstance(item, list) and item[0] == twin["value"]]:
                    batch.insert(index, [twin["value"], twin["key"], "twin"])
        assert check_events([{**twin, "type": "invoke", "value": "twin"}, *events, twin]).rule == "watch-diverged", seed


@pytest.mark.parametrize("kept_versions", [None, 1])
@pytest.mark.parametrize(
    "result,expected",
    [("6", "invalid"), ({"revision": 6}, "invalid"), (None, "unknown"), (1, "unknown"), ("OK", "unknown")],
)
def test_skipped_delete_is_never_valid(result: Any, expected: str, kept_versions: int | None) -> None:
    updates = [write("k1", 1, 2), delete("k1", result), write("k2", 4, 9)]
    assert check_steps([*updates, watch(A, ["6", "k1", None], D, kept_versions=kept_versions)]).verdict == "valid"
    assert check_steps([*updates, watch(A, D, kept_versions=kept_versions)]).verdict == expected


def test_delete_of_a_missing_key_may_name_the_current_revision() -> None:
    deletes = [("delete", key, None, "ok", {"revision": 6}) for key in ("k1", "k1", "k7")]
    assert check_steps([write("k1", 1, 2), *deletes, write("k2", 4, 9), watch(A, C, D)]).verdict == "valid"


@pytest.mark.parametrize(
    "steps, expected",
    [
        ([delete("k1"), watch(A, B, progress(9))], "unknown"),
        ([delete("k1"), delete("k2"), watch(A, B, [7, "k2", None])], "unknown"),
        ([delete("k1"), watch(A, B, C, progress(9))], "valid"),
        ([delete("k1"), watch(A, B, progress(5))], "valid"),
        ([delete("k1"), delete("k2"), watch(A, B, C)], "valid"),
        ([watch(A, B, progress(9)), delete("k1"), watch(progress(9))], "valid"),
    ],
)
def test_watch_may_lag_behind_a_last_delete_but_not_pass_it(steps: list[Step], expected: str) -> None:
    assert check_steps([*UPDATES[:2], *steps]).verdict == expected


@pytest.mark.parametrize("key, last, expected", [("k1", 201, "invalid"), ("k7", 201, "valid"), ("k1", 300, "unknown")])
def test_200_is_a_revision_if_the_delete_can_have_no_other(key: str, last: int, expected: str) -> None:
    updates = [write("k1", 1, 199), delete(key, 200), write("k2", 2, last)]
    assert check_steps([*updates, watch([199, "k1", 1], [last, "k2", 2])]).verdict == expected


def test_timed_out_delete_casts_doubt_only_on_later_deletes() -> None:
    first, last = write("k1", 1, 2), write("k2", 4, 9)
    named, timed_out = ("delete", "k1", None, "ok", {"revision": 6}), delete("k1", outcome="info")
    assert check_steps([first, named, last, timed_out, watch(A, D)]).verdict == "invalid"
    assert check_steps([timed_out, first, named, last, watch(A, [4, "k1", None], D)]).verdict == "valid"
