"""Tests the versioned model against simulated stores, and with valid and invalid examples of each API style."""

from __future__ import annotations

from itertools import count, permutations
from random import Random
from typing import Any

import pytest

from benchmarks.revision_histories import VersionedKeys, iter_events
from splitbrain.checker import History, ModelError, Verdict, check, make_model
from splitbrain.checker.models.base import Start
from splitbrain.checker.models.catalog import infer_model_name
from splitbrain.checker.models.revisions.version_examples import pick_examples
from splitbrain.checker.models.revisions.version_fields import VersionLayout
from tests.support.checker.concurrent_clients import Event, record_history, sequential_events
from tests.support.sampling import REPETITION, scaled_count

Call = tuple[Event, Event]
REFUSED = {"type": "fail", "error": "412 Precondition Failed"}
MISSING = {"type": "fail", "error": "NoSuchKey"}


def put(value: Any, response: Event | None = None, **fields: Any) -> Call:
    return {"f": "put", "value": value, **fields}, response or {}


def get(value: Any, **fields: Any) -> Call:
    return {"f": "get"}, {"value": value, **fields}


def entry(value: Any, version: int) -> Event:
    return {"value": value, "version": version}


def verdict_of(*calls: Call, init: Any = None, **options: Any) -> Verdict:
    history = History.from_events(sequential_events(*calls))
    assert infer_model_name(history) == "versioned"
    verdict = check(history, make_model("versioned", init, **options), witness=True)
    assert not any("failed with" in warning or "disagree" in warning for warning in verdict.warnings)
    return verdict


FIRST = put("a", {"etag": "e1"})
DELETE: Call = ({"f": "delete"}, {})

VALID = {
    "tags": [FIRST, put("b", {"ETag": '"e2"'}, **{"If-Match": "e1"}), get("b", etag='W/"e2"')],
    "a hash of the value as tag": [FIRST, put("a", {"etag": "e1"}, if_match="e1"), put("b", if_match="e1")],
    "create after delete": [
        put("a", if_none_match="*"),
        put("b", REFUSED, if_none_match="*"),
        DELETE,
        put("c", if_none_match="*"),
    ],
    "not modified": [FIRST, ({"f": "get", "if_none_match": "e1"}, {"type": "fail", "error": 304})],
    "head": [FIRST, put("b", {"etag": "e2"}), ({"f": "head"}, {"etag": "e2"})],
    "a failure that is no refusal": [FIRST, put("b", {"type": "fail", "error": "connection refused"}, if_match="e1")],
    "a missing leader": [FIRST, ({"f": "get"}, {"type": "fail", "error": "leader not found"})],
    "no node available": [FIRST, ({"f": "get"}, {"type": "fail", "error": "No node available"})],
    "a stale leader": [FIRST, put("b", {"type": "fail", "error": "stale leader"}, if_match="e1")],
    "throttled": [FIRST, put("b", {"status": 429}, if_match="e1"), ({"f": "get"}, {"status": 403}), get("a")],
    "ok with an error": [FIRST, put("b", {"error": "broken pipe"}, if_match="e1"), get("a", etag="e1")],
    "statuses as results": [FIRST, put("b", {"value": 412}, if_match="e0"), put("c", {"value": 200}, if_match="e1")],
    "head without a tag": [
        ({"f": "head"}, {"value": False}),
        FIRST,
        ({"f": "head"}, {"status": 200}),
        ({"f": "head"}, {"value": True}),
    ],
    "tags that start like status codes": [
        put("a", {"value": "412ab9"}, if_absent=True),
        put("b", {"value": "404"}, if_match="412ab9"),
        put("c", if_match="404"),
    ],
    "the condition names the kind of version": [
        put("a", {"generation": 17, "etag": "x"}),
        put("b", {"etag": "y"}, if_generation_match=17),
    ],
    "revisions beside versions": [put("a"), get("a", mod_revision=5, version=1), put("b", if_revision=5)],
    "null from setnx": [({"f": "setnx", "value": "a"}, {"value": "OK"}), ({"f": "setnx", "value": "b"}, {}), get("a")],
    "the present value": [
        ({"f": "put_if_absent", "value": "a"}, {}),
        ({"f": "put_if_absent", "value": "b"}, {"value": "a"}),
        get("a"),
    ],
    "maybe as a result": [put(entry("a", 0), {"value": "ErrMaybe"}), get(entry("a", 1))],
    "maybe as a failure": [put(entry("a", 0), {"type": "fail", "error": "ErrMaybe"}), get(entry("a", 1))],
    "false as a result": [
        put(entry("a", 0), {"value": True}),
        put(entry("b", 0), {"value": False}),
        get(entry("a", 1)),
    ],
    "changed rows": [put("a", {"value": 1}, if_version=0), put("b", {"value": 0}, if_version=0), get("a")],
    "echoes": [put(entry("a", 0), {"value": entry("a", 0)}), get(entry("a", 1))],
    "tuples": [put(["a", "0"], {"value": ["OK"]}), put(["b", "0"], {"value": ["ErrVersion"]}), get(["a", "1", "OK"])],
    "a missing key in a tuple": [get(["", "0", "ErrNoKey"]), put(["a", "0"], {"value": ["OK"]}), get(["a", "1", "OK"])],
    "keywords": [put({":value": 1, ":version": 0}), get({":value": 1, ":version": 1})],
    "versions from zero": [
        ({"f": "create", "value": "a"}, {}),
        get("a", version=0),
        put("b", version=0),
        put("c", version=-1),
    ],
    "revisions": [put("a", {"revision": 7}, if_revision=0), put("b", {"revision": 19}, if_revision=7)],
    "new versions in a table": [put("a", version=1), put("b", version=2), ({"f": "get", "version": 2}, {"value": "b"})],
    "versions go on after a delete": [put(entry("a", 0)), DELETE, put(entry("b", 0)), get(entry("b", 3))],
    "a version for a delete": [put("a", if_version=0), ({"f": "delete"}, {"version": 2}), put("b", if_version=2)],
    "documents with a version of their own": [
        put(entry("a", 9), {"etag": "x"}),
        put(entry("b", 9), if_match="x"),
        get(entry("b", 9)),
    ],
}

INVALID = {
    "a lost write whose tag starts with 500": (
        [put("a", {"value": "500ab9"}, if_absent=True), get(None)],
        "returned nil",
    ),
    "head finds a deleted key": ([FIRST, DELETE, ({"f": "head"}, {"status": 200})], "no such key (deleted)"),
    "a missing key in a long message": (
        [FIRST, ({"f": "get"}, {"type": "fail", "error": "NoSuchKey, HostID: 7"})],
        "found no such key",
    ),
    "a document with another status": (
        [put({"status": "open", "version": 0}), get({"status": "paid", "version": 1})],
        "paid",
    ),
    "two winners": (
        [FIRST, put("b", if_match="e1"), put("c", if_match="e1")],
        "only one write can meet this condition",
    ),
    "two creators": ([put("a", if_none_match="*"), put("b", if_none_match="*")], "if the key does not exist"),
    "two winners by number": ([put(entry("a", 0)), put(entry("b", 0))], "only one write can meet this condition"),
    "an old tag wins": ([FIRST, put("b"), put("c"), put("d", if_match="e1")], 'Put "d" if the key has ETag "e1"'),
    "a wrong refusal": (
        [FIRST, put("b", REFUSED, if_match="e1")],
        'was refused at event 3, but every order of the operations leaves "a" with ETag "e1"',
    ),
    "a wrong refusal by number": (
        [put(entry("a", 0)), put(entry("b", 1), {"type": "fail", "error": "ErrVersion"}), get(entry("a", 1))],
        "was refused at event 3",
    ),
    "a refused write is applied": ([FIRST, put("b", REFUSED, if_match="e0"), get("b")], 'returned "b"'),
    "a stale read": ([FIRST, put("b", {"etag": "e2"}), get("a", etag="e1")], 'returned "a" with ETag "e1"'),
    "a stale tag": ([FIRST, put("b"), get("b", etag="e1")], 'returned "b" with ETag "e1"'),
    "a version goes back": (
        [put("a", {"revision": 7}, if_revision=0), put("b", {"revision": 5}, if_revision=7)],
        "revision 5",
    ),
    "an existing key is missing": ([FIRST, ({"f": "get", "if_match": "e1"}, MISSING)], "found no such key"),
    "a deleted key is read": ([FIRST, ({"f": "delete", "if_match": "e1"}, {}), get("a", etag="e1")], "no such key"),
    "a delete ignores its condition": (
        [FIRST, put("b", {"etag": "e2"}), ({"f": "delete", "if_match": "e1"}, {})],
        "Delete if the key has",
    ),
    "a deleted key matches": ([FIRST, DELETE, put("b", if_match="e1")], "no such key"),
    "a maybe that cannot have happened": (
        [put(entry("a", 0)), get(entry("a", 1)), put(entry("b", 5), {"type": "info"}), get(entry("b", 6))],
        'returned "b"',
    ),
}


@pytest.mark.parametrize("name", VALID)
def test_correct_stores_are_valid(name: str) -> None:
    verdict = verdict_of(*VALID[name])
    assert verdict.verdict == "valid", verdict.explanation
    assert verdict.witness


@pytest.mark.parametrize("name", INVALID)
def test_violations_are_found_and_explained(name: str) -> None:
    calls, explanation = INVALID[name]
    verdict = verdict_of(*calls)
    assert verdict.verdict == "invalid"
    assert explanation in verdict.explanation


def test_a_skipped_version_requires_a_meaning() -> None:
    calls = put(entry("a", 0)), get(entry("a", 1)), put(entry("b", 1)), get(entry("b", 3))
    with pytest.raises(ModelError, match="--meaning version=counter or --meaning version=growing"):
        verdict_of(*calls)
    assert verdict_of(*calls, meaning="version=counter").verdict == "invalid"
    assert verdict_of(*calls, meaning="version=growing").verdict == "valid"


def test_two_writes_that_both_lose_a_race_require_a_meaning() -> None:
    events = sequential_events(FIRST, put("b", REFUSED, if_match="e1"), put("c", REFUSED, if_match="e1"))
    events[3], events[4] = events[4], events[3]
    with pytest.raises(ModelError, match="--meaning refusal=strict or --meaning refusal=contended"):
        check(History.from_events(events), make_model("versioned"))
    assert check(History.from_events(events), make_model("versioned", meaning="refusal=contended")).verdict == "valid"


def test_an_initial_value_may_be_unknown_or_lack_its_version() -> None:
    calls = get(entry("x", 4)), put(entry("a", 4)), get(entry("a", 5))
    assert "use --init unknown" in verdict_of(*calls).explanation
    for init in (Start.UNKNOWN, "x", entry("x", 4)):
        assert verdict_of(*calls, init=init).verdict == "valid"
        assert verdict_of(*calls, put(entry("b", 4)), init=init).verdict == "invalid"


def test_unchecked_results_and_fields_are_listed_as_ignored() -> None:
    failed = put("b", {"type": "fail", "error": "EPIPE"}, if_match="e1")
    verdict = verdict_of(put("a", {"etag": "e1", "revision": 4, "value": 17}), failed)
    assert [part.name for part in verdict.ignored] == [
        "put",
        "failed operations that name no broken condition",
        "revision",
    ]


@pytest.mark.parametrize(
    "calls",
    [
        [put("a", version=2), put("b", version=2), get("b", version=2)],
        [put("a", {"version": "3.4.1"}), get("a", version="3.5.0")],
        [put("a", {"revision": 4}), get("a", revision=9)],
        [put(entry("a", 7)), put(entry("b", 2)), get(entry("b", 2))],
    ],
    ids=["a schema's version", "the server's version", "the store's revision", "stored documents"],
)
def test_other_versions_do_not_select_the_model(calls: list[Call]) -> None:
    assert infer_model_name(History.from_events(sequential_events(*calls))) != "versioned"


class SimulatedStore:
    """One key with conditional writes. `style` is "counter", "revision", "tag" or "hash"."""

    def __init__(self, rng: Random, style: str, *, deletes: bool = True) -> None:
        self.rng = rng
        self.style = style
        self.version_field = {"counter": "version", "revision": "revision"}.get(style, "etag")
        self.condition = {"version": "if_version", "revision": "if_revision", "etag": "if_match"}[self.version_field]
        self.functions = ["get", "put", "put", "put"]
        if deletes:
            self.functions.append("delete")
        self.value: Any = None
        self.version: Any = None
        self.revisions = count(5, 3)
        self.versions: list[Any] = []

    def request(self) -> Event:
        request = {"f": self.rng.choice(self.functions)}
        if request["f"] == "put":
            request["value"] = self.rng.choice("abc")
        if request["f"] != "get" and self.versions and self.rng.random() < 0.7:
            request[self.condition] = self.rng.choice(self.versions[-2:])
        elif request["f"] == "put" and self.rng.random() < 0.5:
            request["if_none_match"] = "*"
        return request

    def execute(self, request: Event) -> Event:
        if request["f"] == "get":
            if self.value is None:
                return MISSING
            return {"value": self.value, self.version_field: self.version}
        if request.get(self.condition, self.version) != self.version:
            return REFUSED
        if "if_none_match" in request and self.value is not None:
            return REFUSED
        if request["f"] == "delete":
            self.value = self.version = None
            return {}
        self.value = request["value"]
        if self.style == "counter":
            self.version = (self.version or 0) + 1
        else:
            revision = next(self.revisions)
            self.version = {"revision": revision, "tag": f"t{revision}", "hash": f"h{self.value}"}[self.style]
        self.versions.append(self.version)
        return self.rng.choice([{}, {self.version_field: self.version}])


@pytest.mark.parametrize("style", ["counter", "revision", "tag", "hash"])
def test_correct_simulated_stores_are_valid(style: str) -> None:
    for seed in range(scaled_count(40)):
        rng = Random(seed)
        store = SimulatedStore(rng, style)
        history = History.from_events(record_history(rng, store.request, store.execute, 25))
        for init in (None, Start.UNKNOWN):
            verdict = check(history, make_model("versioned", init), require_success=False)
            assert verdict.verdict == "valid", (seed, init, verdict.explanation)


def _is_linearizable(history: History) -> bool:
    """Tries each order of a history without timeouts on a fresh store whose versions count its writes."""
    for order in permutations(history):
        if any((later.returned or 0) < op.invoked for index, op in enumerate(order) for later in order[index:]):
            continue
        store = SimulatedStore(Random(0), "counter")
        for op in order:
            response = store.execute({"f": op.f, "value": op.value, **(op.fields or {})})
            version = (op.result_fields or {}).get("version", store.version)
            if (response.get("error"), response.get("value"), store.version) != (op.error, op.result, version):
                break
        else:
            return True
    return False


def test_verdicts_on_corrupted_histories_agree_with_brute_force() -> None:
    verdicts = set()
    for seed in range(80):
        rng = Random(seed)
        store = SimulatedStore(rng, "counter", deletes=False)
        events = record_history(rng, store.request, store.execute, 5, timeouts=0)
        corrupted_event = rng.choice(events)
        for name in corrupted_event.keys() & {"version", "if_version"}:
            corrupted_event[name] = rng.randint(1, 3)
        history = History.from_events(events)
        verdict = check(
            history, make_model("versioned", meaning="version=counter,refusal=strict"), require_success=False
        ).verdict
        assert (verdict == "valid") == _is_linearizable(history), seed
        verdicts.add(verdict)
    assert verdicts == {"valid", "invalid"}


@pytest.mark.parametrize("style", ["counter", "revision", "tag", "hash"])
def test_the_relaxed_register_check_accepts_correct_stores(style: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("splitbrain.checker.models.revisions.versioned._MIN_OPS_TO_RELAX", 0)
    for seed in range(scaled_count(30)):
        rng = Random(seed)
        store = SimulatedStore(rng, style, deletes=seed % 2 == 0)
        verdict = check(
            History.from_events(record_history(rng, store.request, store.execute, 25)),
            make_model("versioned"),
            require_success=False,
        )
        assert verdict.verdict == "valid", (seed, verdict.explanation)


def test_the_relaxed_register_check_finds_two_winners(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("splitbrain.checker.models.revisions.versioned._MIN_OPS_TO_RELAX", 0)
    assert all(verdict_of(*calls).verdict == "valid" for calls in VALID.values())
    verdict = verdict_of(FIRST, put("b", if_match="e1"), put("c", if_match="e1"))
    assert verdict.explanation.startswith('Cas from "a" to "c"')


def test_inserts_into_a_collection_are_not_taken_for_creates() -> None:
    inserts: list[Call] = [({"f": "insert", "value": element}, {}) for element in (1, 2)]
    with pytest.raises(ModelError, match="no model knows"):
        infer_model_name(History.from_events(sequential_events(*inserts, ({"f": "read"}, {"value": [1, 2]}))))


@pytest.mark.parametrize("etags", ['"e0", "e1"', '"e1",W/"e,0"', "e0, e1", ["e0", '"e1"'], ["e1"]])
@pytest.mark.parametrize("header", ["If-Match", "If-None-Match"])
@pytest.mark.parametrize("current", ["e1", "e5"])
def test_condition_may_list_several_etags(etags: Any, header: str, current: str) -> None:
    holds = (current == "e1") == (header == "If-Match")
    for first in ([put("a", {"etag": current})], [put("a"), get("a", etag=current)]):
        accepted = verdict_of(*first, put("b", {"etag": "e2"}, **{header: etags})).verdict
        refused = verdict_of(*first, put("b", REFUSED, **{header: etags})).verdict
        assert (accepted, refused) == (("valid", "invalid") if holds else ("invalid", "valid"))


def test_comma_inside_an_etag_makes_no_list() -> None:
    assert verdict_of(FIRST, put("b", {"etag": "e2"}, if_match='"e0,e1"')).verdict == "invalid"


def as_columns(events: Any) -> History:
    return History.of_columns(History.from_events(events).columns)


def test_examples_show_the_same_layout_as_all_operations() -> None:
    cases = [*VALID.values(), *(calls for calls, _ in INVALID.values())]
    rng = Random(1)
    for calls in cases:
        history = as_columns(sequential_events(*calls, *calls, *rng.choice([[], rng.choice(cases)])))
        examples = pick_examples(history)
        assert vars(VersionLayout(history, examples)) == vars(VersionLayout(history, list(history))), calls
    assert len(pick_examples(as_columns(iter_events(VersionedKeys(), 500)))) < 20


@pytest.mark.parametrize("field", ["version", "mod_revision", "etag"])
def test_a_long_history_with_timeouts_needs_only_the_replay(field: str) -> None:
    history = as_columns(iter_events(VersionedKeys(field, keys=2, delete_share=0.03), 1000, info_share=0.05))
    verdict = check(history, make_model("versioned"))
    assert (verdict.verdict, verdict.way) == ("valid", "replay")


@pytest.mark.parametrize(
    "seeds", [20, pytest.param(300, marks=pytest.mark.thorough), pytest.param(2000, marks=REPETITION)]
)
def test_the_replay_changes_no_verdict(seeds: int, monkeypatch: pytest.MonkeyPatch) -> None:
    def decide(history: History, init: Any, min_ops: int) -> tuple[Any, ...]:
        monkeypatch.setattr("splitbrain.checker.models.revisions.versioned._MIN_OPS_TO_REPLAY", min_ops)
        try:
            verdict = check(history, make_model("versioned", init), workers=1)
        except ModelError as question:
            return (str(question),)
        return verdict.verdict, verdict.explanation, verdict.warnings, verdict.ignored

    verdicts = set()
    for seed in range(seeds):
        rng = Random(seed)
        if seed % 2:
            store = SimulatedStore(rng, rng.choice(["counter", "revision", "tag", "hash"]))
            events = record_history(rng, store.request, store.execute, 14)
        else:
            keys = VersionedKeys(rng.choice(["version", "mod_revision", "etag"]), 2, rng.choice([0, 0.1]))
            events = list(iter_events(keys, 24, 3, 0.15, seed))
        victim = rng.choice([event for event in events if event["type"] != "invoke"])
        donor = rng.choice([event for event in events if event["type"] != "invoke" and event["f"] == victim["f"]])
        for name in ("type", "value", "error", "version", "revision", "mod_revision", "etag"):
            if name != "value" or victim["f"] == "get":
                victim[name] = donor.get(name)
        history, init = as_columns(events), rng.choice([None, None, Start.UNKNOWN])
        outcome = decide(history, init, 0)
        assert outcome == decide(history, init, 1000), seed
        verdicts.add(outcome[0])
    assert verdicts >= {"valid", "invalid"}
