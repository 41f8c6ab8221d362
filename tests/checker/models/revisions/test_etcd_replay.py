"""Random reports of a correct etcd are valid, and each mutation of a watch is found.

The simulated etcd shares no code with the model.
"""

from __future__ import annotations

import copy
import json
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any

import pytest

from splitbrain.checker import Verdict
from splitbrain.checker.file_check import check_file
from splitbrain.checker.models.revisions import etcd_replay
from tests.support.sampling import seeds, tiered_params

Record = dict[str, Any]
KEYS = ("a1", "a2", "b1", "b2")
TICK = 100


class RandomEtcd:
    """Executes one request per tick. Requests overlap, and some time out, with or without an effect."""

    def __init__(self, seed: int, *, reads_every_revision: bool) -> None:
        self.rng = Random(seed)
        self.now = 10 * TICK
        self.revision = 1
        self.entries: dict[str, Record] = {}
        self.lease_by_key: dict[str, int] = {}
        self.lease = 0
        self.snapshots: dict[int, dict[str, Record]] = {1: {}}
        self.batches: list[Record] = []
        self.operations: list[Record] = []
        while self.revision < 20:
            self.rng.choice([self.transact, self.transact, self.transact, self.grant_or_revoke, self.read_old])()
            if reads_every_revision or self.rng.random() < 0.2:
                self.read(0)

    def record(self, request: Record, response: Record | None) -> None:
        output = {"Error": "timeout"} if response is None else {"Revision": self.revision, **response}
        times = {"Call": self.now - self.rng.randrange(2 * TICK), "Return": self.now + self.rng.randrange(2 * TICK)}
        self.operations.append({"ClientId": len(self.operations), "Input": request, "Output": output, **times})
        self.now += TICK

    def commit(self, values: dict[str, Record | None]) -> None:
        events = []
        for key, value in values.items():
            old = self.entries.pop(key, None)
            event = {"Key": key, "Revision": self.revision + 1, "PrevValue": old, "IsCreate": old is None}
            if value:
                version = old["Version"] + 1 if old else 1
                self.entries[key] = {"Value": value, "ModRevision": self.revision + 1, "Version": version}
                events.append({**event, "Type": "put-operation", "Value": value})
            elif old:
                events.append({**event, "Type": "delete-operation"})
        if events:
            self.revision += 1
            self.snapshots[self.revision] = dict(self.entries)
            self.batches.append({"Events": events, "Revision": self.revision, "Time": self.now})

    def transact(self) -> None:
        keys = self.rng.sample(KEYS, self.rng.randint(1, 3))
        values = {key: {"Value": f"{key}-{self.now}"} if self.rng.random() < 0.7 else None for key in keys}
        lease = self.rng.choice([0, self.lease])
        steps = [
            {"Type": "put-operation", "Put": {"Key": key, "Value": value, "LeaseID": lease}}
            if value
            else {"Type": "delete-operation", "Delete": {"Key": key}}
            for key, value in values.items()
        ]
        actual = self.entries.get(keys[0], {}).get("ModRevision", 0)
        expected = self.rng.choice([None, None, actual, self.revision])
        conditions = [] if expected is None else [{"Key": keys[0], "ExpectedRevision": expected}]
        outcome = self.rng.choices(["ok", "lost response", "lost request"], [8, 2, 1])[0]
        response: Record = {"Failure": True}
        if expected in {None, actual} and outcome != "lost request":
            response = {"Results": [{"Deleted": int(not values[key] and key in self.entries)} for key in keys]}
            self.lease_by_key |= dict.fromkeys(keys, lease)
            self.commit(values)
        request = {"Type": "txn", "Txn": {"Conditions": conditions, "OperationsOnSuccess": steps}}
        self.record(request, {"Txn": response} if outcome == "ok" else None)

    def grant_or_revoke(self) -> None:
        if not self.lease:
            self.lease = self.now
            self.record({"Type": "leaseGrant", "LeaseGrant": {"LeaseID": self.lease}}, {})
            return
        self.commit({key: None for key, lease in self.lease_by_key.items() if lease == self.lease})
        self.record({"Type": "leaseRevoke", "LeaseRevoke": {"LeaseID": self.lease}}, self.rng.choice([{}, {}, None]))
        self.lease = 0

    def read_old(self) -> None:
        self.read(self.rng.randint(1, self.revision))

    def read(self, revision: int) -> None:
        pairs = [{"Key": key, **entry} for key, entry in sorted(self.snapshots[revision or self.revision].items())]
        request = {"Type": "range", "Range": {"Start": "a", "End": "c", "Revision": revision}}
        self.record(request, {"Range": {"KVs": pairs, "Count": len(pairs)}})

    def watch(self, prefix: str) -> Record:
        batches = copy.deepcopy(self.batches[self.rng.randrange(5) : self.rng.randint(14, 20)])
        start = self.rng.choice([0, batches[0]["Revision"]])
        delay = self.rng.randrange(5 * TICK)
        for batch in batches:
            batch["Events"] = [event for event in batch["Events"] if event["Key"].startswith(prefix)]
            batch["IsProgressNotify"] = not batch["Events"] and self.rng.random() < 0.5
            batch["Time"] += delay
        return {"Request": {"Key": prefix, "Revision": start, "WithPrefix": prefix not in KEYS}, "Responses": batches}


def check_report(folder: Path, operations: list[Record], watches: list[Record]) -> Verdict:
    (folder / "client-1").mkdir(exist_ok=True)
    for name, records in (("operations.json", operations), ("watch.json", watches)):
        (folder / "client-1" / name).write_text("\n".join(map(json.dumps, records)))
    return check_file(folder)


@pytest.mark.parametrize("part", tiered_params(range(3), gate=[0]))
def test_report_of_a_correct_store_is_valid(tmp_path: Path, part: int) -> None:
    for seed in seeds(300)[part::3]:
        store = RandomEtcd(seed, reads_every_revision=False)
        watches = [store.watch(prefix) for prefix in store.rng.sample(["", "a", "b", "a1"], 2)]
        verdict = check_report(tmp_path, store.operations, watches)
        assert verdict.verdict == "valid", (seed, verdict.reason)


def list_events(batches: list[Record]) -> list[Record]:
    return [event for batch in batches for event in batch["Events"]]


def skip_revision(rng: Random, batches: list[Record]) -> None:
    del batches[rng.randrange(1, len(batches) - 1)]


def halve_last_revision(rng: Random, batches: list[Record]) -> None:
    del batches[rng.choice([n for n, batch in enumerate(batches) if len(batch["Events"]) > 1]) + 1 :]
    batches[-1]["Events"].pop()


def halve_early_revision(_: Random, batches: list[Record]) -> None:
    next(batch for batch in batches if len(batch["Events"]) > 1)["Events"].pop(0)


def invent_delete(rng: Random, batches: list[Record]) -> None:
    batch = rng.choice([batch for batch in batches if len(batch["Events"]) < len(KEYS)])
    key = rng.choice(sorted(set(KEYS) - {event["Key"] for event in batch["Events"]}))
    batch["Events"].append({"Type": "delete-operation", "Key": key, "Revision": batch["Revision"]})


def change_previous_value(rng: Random, batches: list[Record]) -> None:
    event = rng.choice([event for event in list_events(batches) if event["PrevValue"]])
    event["PrevValue"] |= rng.choice([{"Version": 99}, {"ModRevision": 1}, {"Value": {"Value": "x"}}])


def flip_is_create(rng: Random, batches: list[Record]) -> None:
    rng.choice([event for event in list_events(batches) if "Value" in event])["IsCreate"] ^= True


def deliver_too_early(_: Random, batches: list[Record]) -> None:
    for batch in batches[:-1]:
        batch["Time"] = batches[0]["Time"]


def promise_future_revision(_: Random, batches: list[Record]) -> None:
    batches.append({"IsProgressNotify": True, "Revision": 10**12, "Time": 10**9})


@pytest.mark.sampled(every=4)
@pytest.mark.parametrize(
    "mutate",
    [
        skip_revision,
        halve_last_revision,
        halve_early_revision,
        invent_delete,
        change_previous_value,
        flip_is_create,
        deliver_too_early,
        promise_future_revision,
    ],
)
@pytest.mark.parametrize("part", tiered_params(range(3), gate=[0]))
def test_mutated_watch_is_found(mutate: Callable[[Random, list[Record]], None], tmp_path: Path, part: int) -> None:
    """The reads show every revision, so no other outcome of a timed-out request can excuse the watch."""
    for seed in seeds(60)[part::3]:
        store = RandomEtcd(seed, reads_every_revision=True)
        watch = store.watch("")
        mutate(store.rng, watch["Responses"])
        assert check_report(tmp_path, store.operations, [watch]).verdict == "invalid", seed


@pytest.mark.randomized
@pytest.mark.parametrize("later_writes,rule", [(0, "revision-went-back"), (1, "watch-diverged"), (2, "watch-diverged")])
def test_watched_delete_must_not_get_lost(later_writes: int, rule: str, tmp_path: Path) -> None:
    store = RandomEtcd(0, reads_every_revision=True)
    key = min(store.entries)
    delete = {"Type": "delete-operation", "Delete": {"Key": key}}
    store.record({"Type": "txn", "Txn": {"OperationsOnSuccess": [delete]}}, None)
    event = {"Type": "delete-operation", "Key": key, "Revision": store.revision + 1}
    for number in range(later_writes):
        put = {"Type": "put-operation", "Put": {"Key": "unread", "Value": {"Value": str(number)}}}
        store.record({"Type": "txn", "Txn": {"OperationsOnSuccess": [put]}}, None)
    watch = {"Request": {"Key": key}, "Responses": [{"Events": [event], "Time": store.now}]}
    store.now += 10 * TICK
    store.read(0)
    store.operations[-1]["Output"]["Revision"] += later_writes
    assert check_report(tmp_path, store.operations, []).verdict == "valid"
    assert check_report(tmp_path, store.operations, [watch]).rule == rule


def test_replay_that_gives_up_says_so(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(etcd_replay, "MAX_STATES", 0)
    store = RandomEtcd(0, reads_every_revision=False)
    verdict = check_report(tmp_path, store.operations, [store.watch("")])
    assert any("the watches were not compared" in warning for warning in verdict.warnings)
