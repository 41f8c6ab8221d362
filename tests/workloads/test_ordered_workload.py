"""Tests the requests of the workload `ordered`, their way to an adapter, and its adapter check."""

from itertools import count
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from benchmarks.ordered_histories import WITH_REVISIONS, MemoryStore, Simulation
from splitbrain.harness.adapters.builtin.adapter import Splitbrain
from splitbrain.harness.adapters.clients.ordered_calls import ORDERED_OPERATIONS, OrderedOperation, ReplyError
from splitbrain.harness.adapters.loader import AdapterError, read_capabilities
from splitbrain.harness.config.spec import EXTERNAL_CLUSTER
from splitbrain.systems import Entry, Reply, System
from splitbrain.workloads.generator import Op
from splitbrain.workloads.ordered.adapter_checks import check_requests
from splitbrain.workloads.ordered.generator import OrderedGenerator, classify_request
from splitbrain.workloads.ordered.kinds import OPT_IN_KINDS, REQUEST_KINDS
from splitbrain.workloads.ordered.versions import SeenVersions
from splitbrain.workloads.request_kinds import GeneratorSettings
from tests.support.checker.ordered_stores import IgnoresLimits


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("skipped", [(), OPT_IN_KINDS, ("scan", "transaction", "key:path", "value")])
def test_exactly_the_kinds_that_are_on_are_sent(skipped):
    events = [event for event in Simulation(skipped=skipped).iter_events(2500) if event["type"] == "invoke"]
    sent = {kind for event in events for kind in classify_request(event["f"], event["value"])}
    expected = {kind for kind in REQUEST_KINDS if kind not in skipped and kind.partition(":")[0] not in skipped}
    assert sent | {"key:missing"} == expected | {"key:missing"}


def count_listings_of_emptied_folders(seed):
    generator, exists, listings = OrderedGenerator(seed), {}, 0
    generator.apply_settings(
        GeneratorSettings(frozenset({"transaction", "delete-range", "scan:range", "scan:reverse"}))
    )
    for _ in range(1200):
        op = generator.next_op(0, 1)
        generator.observe(op)
        if op.f in {"put", "delete"} and "if" not in op.value and "/" in op.value["key"]:
            folder = exists.setdefault(op.key, {}).setdefault(op.value["key"][0], {})
            if folder or op.f == "put":
                folder[op.value["key"]] = op.f == "put"
        elif "delimiter" in op.value and "prefix" not in op.value:
            listings += any(folder and not any(folder.values()) for folder in exists.get(op.key, {}).values())
    return listings


def test_most_short_runs_list_a_folder_that_was_emptied():
    assert sum(count_listings_of_emptied_folders(seed) > 0 for seed in range(10)) >= 8


def test_ranges_stay_inside_the_prefix():
    class Store(MemoryStore):
        def read_range(self, step, at=None):
            prefix = step.prefix[: len(step.prefix) - len(step.prefix[3:].lstrip("0123456789")) + 1]
            assert prefix <= step.start < step.end <= prefix[:-1] + chr(ord(prefix[-1]) + 1)
            return super().read_range(step, at)

    assert any(event["f"] == "delete-range" for event in Simulation(store=Store()).iter_events(2000))


def test_replay_uses_the_versions_of_its_own_run():
    versions, put = SeenVersions(), Op("ordered", "put", "r/", {"key": "a", "value": 1})
    for revision in (70, 80):
        versions.observe(put, replace(put, type="ok", value={"revision": revision}))
    recorded = replace(put, value={"key": "a", "value": 2, "if": {"version": 3, "age": 1}})
    assert versions.bind(recorded).value["if"]["version"] == 70
    assert versions.bind(Op("ordered", "get", "r/", {"key": "a", "at": 9999, "age": 0})).value["at"] == 80


def test_subclass_of_the_built_in_adapter_has_to_opt_in():
    class Earlier(Splitbrain):
        pass

    class Willing(Splitbrain):
        ordered_requests = ()

    has_workload = ["ordered_get" in read_capabilities(each()).methods for each in (Splitbrain, Earlier, Willing)]
    assert has_workload == [True, False, True]


def test_scan_with_a_stuck_cursor_ends():
    operation = OrderedOperation("scan", "r/", {"limit": 1, "paged": True}, WITH_REVISIONS)
    assert operation.run(lambda _: Reply([Entry("r/a")], cursor="same"))["more"]


@pytest.mark.parametrize("reply", [None, Reply(["a"]), Reply(revision="5"), Reply(applied=False)])
def test_malformed_reply_is_blamed_on_the_adapter(reply):
    with pytest.raises(ReplyError):
        OrderedOperation("get", "r/", {"key": "a"}, WITH_REVISIONS).run(lambda _: reply)


def test_adapter_gets_only_the_options_that_it_names():
    class Store(System):
        ordered_requests = ("scan:limit",)

    assert set(read_capabilities(Store()).skip_requests) == {*OPT_IN_KINDS, "key:missing"} - {"scan:limit"}
    Store.ordered_requests = ("scan:limt",)
    with pytest.raises(AdapterError, match="scan:limt"):
        read_capabilities(Store())


@pytest.mark.parametrize(
    "cluster, declared, is_off",
    [("local", (), False), (EXTERNAL_CLUSTER, (), True), (EXTERNAL_CLUSTER, ["compact"], False)],
)
def test_external_cluster_is_compacted_only_on_request(cluster, declared, is_off):
    class Store(System):
        ordered_requests = declared

        def ordered_compact(self, client, revision):
            return Reply()

    store = Store()
    store.settings = {"cluster": cluster}
    assert ("compact" in read_capabilities(store).skip_requests) == is_off


@pytest.mark.parametrize("store_class, expected", [(MemoryStore, []), (IgnoresLimits, ["ordered-scan"])])
def test_adapter_check_finds_an_ignored_option(store_class, expected):
    store, numbers, methods = store_class(), count(), []

    def run(f, key, value):
        result = OrderedOperation(ORDERED_OPERATIONS[f], key, value, WITH_REVISIONS).run(store.execute)
        return SimpleNamespace(is_ok=True, value=result)

    client = SimpleNamespace(
        run_operation=run,
        run_or_raise=run,
        new_key=lambda: f"t{next(numbers)}",
        now_seconds=lambda: 0,
        has_methods=lambda *_: True,
        skipped_requests=(),
        expects_fresh_reads=True,
    )
    check_requests(client, SimpleNamespace(notes=[], add_finding=lambda method, *_: methods.append(method)))
    assert methods == expected
    assert not store.compacted


def test_old_reads_meet_both_sides_of_the_last_compaction() -> None:
    versions, get = SeenVersions(), Op("ordered", "get", "r/", {"key": "a"})
    for revision in (10, 20, 30, 40):
        versions.observe(get, replace(get, type="ok", value={"revision": revision}))
    compact = Op("ordered", "compact", "r/", {"at": 30})
    versions.observe(compact, replace(compact, type="ok", value={}))
    reads = [versions.bind(replace(get, value={"key": "a", "at": 0, "age": age})) for age in (0, -1, -2, -10)]
    assert [read.value["at"] for read in reads] == [40, 30, 20, 10]
