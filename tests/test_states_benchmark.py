"""Tests how the benchmark of reached states counts them, and how sure it claims to be."""

from collections import Counter

import pytest

from benchmarks.state_counts import iter_node_states, parse_events
from benchmarks.states import Pair, Search, format_ratio

READY = '{"v":1,"node":"n1","kind":"ready"}'
INSTALL = '{"v":1,"node":"n1","kind":"snapshot-installed"}'
ETCD_START = '{"level":"info","msg":"starting local member"}'
ETCD_RESTART = '{"level":"info","msg":"restarting local member"}'
ETCD_REPAIR = '{"level":"info","msg":"repaired WAL"}'
READS = ["read"] * 10


@pytest.mark.parametrize(
    "lines, states",
    [
        pytest.param([READY, *READS], [], id="the first start is no recovery"),
        pytest.param([READY, INSTALL, *READS], ["snapshot install", "snapshot install, then a read"], id="a read"),
        pytest.param(
            [READY, INSTALL, READY, *READS],
            ["snapshot install", "snapshot install, then a restart", "recovery", "recovery, then a read"],
            id="only the same process counts as read",
        ),
        pytest.param([READY, INSTALL, *["update"] * 100, *READS, READY], ["snapshot install", "recovery"], id="late"),
        pytest.param([ETCD_START, ETCD_REPAIR, ETCD_RESTART], ["recovery", "torn record"], id="etcd repairs first"),
    ],
)
def test_states_of_a_log(lines, states):
    assert list(iter_node_states(parse_events("\n".join(lines)))) == states


def make_pairs(counts):
    return [Pair(Search(1, Counter(a=ours), Counter()), Search(2, Counter(a=2000), Counter())) for ours in counts]


def test_interval_follows_the_spread_between_searches():
    assert format_ratio(make_pairs([2000] * 4), ["a"]) == "2.00 [2.00, 2.00]"
    assert format_ratio(make_pairs([500, 3500] * 2), ["a"]) == "2.00 [0.49, 8.17]"


def test_state_that_neither_revision_reaches_is_left_out_of_the_mean():
    pairs = make_pairs([2000] * 4)
    assert (format_ratio(pairs, ["b"]), format_ratio(pairs, ["a", "b"])) == ("never reached", "2.00 [2.00, 2.00]")
