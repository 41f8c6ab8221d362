"""Tests how the local output of the Antithesis SDK is read, with writers that behave as its various releases do."""

import json
import os
from contextlib import closing
from pathlib import Path

import pytest

from splitbrain.harness.clusters import assertion_collector
from splitbrain.harness.clusters.assertion_collector import AssertionCollector
from splitbrain.harness.nodes.assertions.local_output import HOLE_BYTES, LocalOutput
from splitbrain.harness.nodes.assertions.records import read_assertions
from splitbrain.harness.nodes.cluster_node import NodeProgram
from tests.support.harness.real_time_polling import wait_until


def line(name, assert_type="always", *, hit=True, condition=False, must_hit=True, **more):
    fields = {"message": name, "id": name, "assert_type": assert_type, "hit": hit, "condition": condition}
    return json.dumps({"antithesis_assert": {**fields, "must_hit": must_hit, **more}}).encode() + b"\n"


class Node:
    def __init__(self, run_folder):
        self.run_folder, self.folder = run_folder, run_folder / "nodes/n1"
        self.folder.mkdir(parents=True)
        self.errors = []
        self.collector = AssertionCollector(lambda: 0, self.errors.append)
        self.collector.add_node(NodeProgram("n1", "", (), {}, self.folder, ""))
        self.path = self.collector.get_output_path("n1")

    def append(self, *lines):
        with self.path.open("ab") as file:
            file.write(b"".join(lines))

    def finish(self):
        self.collector.close()
        assert not self.errors
        return list(read_assertions(self.run_folder))

    def finish_with_states(self):
        return [(each.name, each.state) for each in self.finish()]


@pytest.fixture
def node(tmp_path):
    node = Node(tmp_path)
    with closing(node.collector):
        yield node


@pytest.mark.parametrize(
    "assert_type, must_hit, if_true, if_false",
    [
        ("always", True, "reached", "broken"),
        ("always", False, "reached", "broken"),
        ("sometimes", True, "reached", "never-true"),
        ("reachability", True, "reached", "reached"),
        ("reachability", False, "broken", "broken"),
    ],
)
def test_each_kind_of_assertion(node, assert_type, must_hit, if_true, if_false):
    for name, hit, condition in (("a", False, False), ("b", False, True), ("c", True, True), ("d", True, False)):
        node.append(line(name, assert_type, hit=hit, condition=condition, must_hit=must_hit))
    assert node.finish_with_states() == [("a", "declared"), ("b", "declared"), ("c", if_true), ("d", if_false)]


def test_unreachable_that_quotes_a_disk_error_hides_none_with_another_cause(node):
    errors = ["write a: input/output error", "write b: input/output error", "bad checksum", "bad length"]
    for error in errors:
        node.append(line("write failed", "reachability", must_hit=False, details={"error": error}))
        node.collector.prepare_start("n1")
    assert [json.loads(each.details)["error"] for each in node.finish()] == [errors[0], errors[2]]


def test_store_without_the_sdk_leaves_nothing(node):
    node.collector.prepare_start("n1")
    assert node.finish() == []
    assert not any(node.folder.iterdir())
    assert not node.path.parent.parent.exists()


def test_other_records_break_nothing(node):
    broken = json.loads(line("quoted"))
    node.append(
        b'{"antithesis_sdk": {"language": {"name": "Go"}}}\n\n\xff\x00\n[1]\n{"antithesis_assert": 3}\n',
        b'{"antithesis_guidance": {"message": "a", "hit": true}}\n',
        json.dumps({"my_event": json.dumps(broken)}).encode() + b"\n",
        line("Go application under test compiled with CGO enabled"),
        line("a kind of the future", "eventually"),
    )
    assert node.finish() == []


@pytest.mark.parametrize("is_restarted", [False, True])
def test_cut_line_is_no_failure_and_hides_no_later_one(node, is_restarted):
    cut = line("cut", details={"a": "b"}).rstrip()
    for length in range(1, len(cut)):
        node.append(cut[:length])
        if is_restarted:
            node.collector.prepare_start("n1")
        node.append(line(f"whole {length}", condition=length > 1))
    node.append(cut[:-1])
    assert node.finish_with_states() == [
        ("whole 1", "broken"),
        *((f"whole {n}", "reached") for n in range(2, len(cut))),
    ]


@pytest.mark.parametrize("value", [b"NaN", b'"\xff"', b'"\\ud800"', b'"\t"', b"1" * 30, b"[" * 600 + b"]" * 600])
def test_odd_details_hide_no_failure(node, value):
    node.append(line("a", details={"x": "VALUE"}).replace(b'"VALUE"', value))
    assert node.finish_with_states() == [("a", "broken")]


def test_line_that_lacks_only_its_line_break_counts(node):
    node.append(line("a").rstrip())
    assert node.finish_with_states() == [("a", "broken")]


def test_sdk_that_truncates_at_each_start_loses_nothing(node):
    for name in "abc":
        node.collector.prepare_start("n1")
        node.path.write_bytes(line(name))
    assert [each.name for each in node.finish()] == list("abc")


def test_process_that_overwrites_the_lines_of_another_is_read_too(node):
    with node.path.open("wb", buffering=0) as first:
        first.write(line("a"))
        wait_until(lambda: any(read_assertions(node.run_folder)))
        with node.path.open("wb", buffering=0) as second:
            first.write(line("c"))
            second.write(line("b"))
    assert sorted(each.name for each in node.finish()) == list("abc")


def test_many_lines_are_kept_once_and_hide_no_failure(node, monkeypatch):
    monkeypatch.setitem(assertion_collector.MAX_PROPERTIES, "reached", 10)
    node.append(*(line(f"key {number % 20}", condition=True, details={"n": number}) for number in range(20_000)))
    node.append(line("key 0"))
    assert node.finish_with_states() == [*((f"key {number}", "reached") for number in range(10)), ("key 0", "broken")]


def test_what_was_read_of_a_large_file_takes_no_space(tmp_path):
    path, block, read_count = tmp_path / "output", (b"x" * 1023 + b"\n") * 1000, 0
    with path.open("ab", buffering=0) as file, closing(LocalOutput.open(path)) as output:
        for _ in range(40):
            file.write(block)
            read_count += sum(lines.count(b"x") for lines in output.read_lines())
    assert read_count == 40 * block.count(b"x")
    assert path.stat().st_blocks * 512 < 2 * HOLE_BYTES


def test_texts_are_single_lines_without_secrets(node, monkeypatch):
    secret = 'made-"up"<7Qx>'
    monkeypatch.setenv("SPLITBRAIN_SECRET_PASSWORD", secret)
    location = {"file": "a\n.go", "begin_line": 7, "function": "apply"}
    details = {"login": f"x {secret}", secret: 1}
    node.append(line("a\nb\x1b[2J", location=location, details=details).replace(b"<", b"\\u003c"))
    node.append(line("x" * 500 + "1"), line("x" * 500 + "2"))
    first, long, other_long = node.finish()
    assert (first.name, first.location) == ("a\\nb\\x1b[2J", "a\\n.go:7, in apply")
    assert "7Qx" not in first.details
    assert json.loads(first.details)["login"] == "x " + "*" * len(secret)
    assert long.name != other_long.name
    assert len(long.name) < 250


@pytest.mark.parametrize("create", [Path.mkdir, os.mkfifo, lambda path: path.symlink_to(path.with_name("other"))])
def test_only_a_regular_file_is_read(node, create):
    node.path.with_name("other").write_bytes(line("a"))
    create(node.path)
    assert node.finish() == []
