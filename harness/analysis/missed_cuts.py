"""Requires that some cut of a run has met the traffic through which the nodes share data.

`harness/net/cut_meter.py` defines cuts, and measures that traffic. One cut that has met it is enough. Otherwise the
run is not tested enough if the history shows that two nodes share data, and a cut should have kept them apart: without
its links, no path of used links joins the two. These runs therefore pass, with a caveat:

- The cut links were idle, and the data went around them, as through a leader, a database, or Maelstrom's services.
- The nodes share no data, as in a sharded store, or in one whose clients write to each replica themselves.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple

from splitbrain.harness.adapters.clients.responders import CONTACTED_KEY
from splitbrain.harness.adapters.shipped import get_store_specific_checks
from splitbrain.harness.analysis.history_findings import correct_responding_nodes
from splitbrain.harness.analysis.pass_criteria import PassCriterion
from splitbrain.harness.cluster import Edge
from splitbrain.harness.net.cut_meter import Cut, PeerTraffic
from splitbrain.harness.record.run_log import RunLog
from splitbrain.workloads.catalog import WORKLOADS

CRITERION_NAME = "cuts that met the nodes' traffic"
MODELS_WITHOUT_SHARED_DATA = frozenset({"echo", "unique-ids"})

UNSEEN_CHANNELS = "a cut does not stop Unix sockets, shared files, multicast or IPv6"
UNSEEN_BY_RELAYS = "this run has used relays, which do not cut UDP: allow user namespaces, or use --cluster docker"
ADVICE_USE_ADDRESSES = "let the nodes reach each other at `node.host`, or leave `partition` and `clog` out of --faults"
ADVICE_MORE_TRAFFIC = "use a higher --rate or a longer --time, or let the nodes exchange their data more often"


class SharedKey(NamedTuple):
    """A key that was updated at one node, and then read at another."""

    key: str
    writer: str
    reader: str


def evaluate_cut_criteria(log: RunLog) -> list[PassCriterion]:
    """This presumes that the run has no violation, and so that the reader of a key has seen the earlier updates."""
    traffic = log.faults.peer_traffic
    if traffic is None or traffic.was_met or get_store_specific_checks(log.plan.system).has_uncut_services:
        return []
    missed = [each for each in _find_shared_keys(log) if any(_separates(traffic, cut, each) for cut in traffic.cuts)]
    if not missed:
        return []
    unseen = [each for each in missed if each.reader not in _find_connected_nodes(each.writer, traffic.used_links)]
    key, writer, reader = (unseen or missed)[0]
    sharing = f"{writer} and {reader} share data, such as the key {key}"
    if unseen:
        details = [f"{sharing}, but no traffic was seen that connects them", UNSEEN_CHANNELS]
        if traffic.is_relayed:
            details.insert(1, UNSEEN_BY_RELAYS)
        advice = ADVICE_USE_ADDRESSES
    else:
        details = [f"{sharing}, but nothing was sent over a link while it was cut"]
        advice = ADVICE_MORE_TRAFFIC
    observed = "\n".join(["none", *details])
    return [PassCriterion(CRITERION_NAME, "at least 1", observed, met=False, advice=advice, is_about_depth=not unseen)]


def describe_idle_cuts(log: RunLog) -> Iterator[str]:
    if log.faults.peer_traffic and not log.faults.peer_traffic.was_met:
        yield "not tested: a cut of the traffic between nodes, since they sent none over the links that were cut"


def _find_shared_keys(log: RunLog) -> list[SharedKey]:
    """Returns one example for each pair of nodes.

    The kind of operation that ends a workload, such as a read or a dequeue, depends on the earlier updates of its key.
    """
    writers: dict[tuple[str, str], dict[str, None]] = {}  # by workload and key, in the order of the history
    examples: dict[Edge, SharedKey] = {}
    for event in correct_responding_nodes(log):
        if event["type"] != "ok" or not (node := event.get("node")) or CONTACTED_KEY in event:
            continue
        workload = WORKLOADS[event["workload"]]
        if workload.model in MODELS_WITHOUT_SHARED_DATA:
            continue
        for key in _list_keys(event):
            key_writers = writers.setdefault((workload.name, key), {})
            if event["f"] == workload.final:
                for writer in key_writers:
                    if writer != node:
                        examples.setdefault((writer, node), SharedKey(key, writer, node))
            if not workload.is_read(event["f"], event["value"]):
                key_writers[node] = None
    return list(examples.values())


def _list_keys(event: Mapping[str, Any]) -> list[str]:
    return [str(step[1]) for step in event["value"]] if event["f"] == "txn" else [str(event["key"])]


def _separates(traffic: PeerTraffic, cut: Cut, shared: SharedKey) -> bool:
    """A cut far from both nodes does not separate them, even if no used link joins them either."""
    open_links = set(traffic.used_links) - set(cut)
    writer_side = _find_connected_nodes(shared.writer, open_links)
    reader_side = _find_connected_nodes(shared.reader, open_links)
    return writer_side != reader_side and any((writer_side | reader_side).intersection(link) for link in cut)


def _find_connected_nodes(node: str, links: Iterable[Edge]) -> set[str]:
    import networkx as nx

    graph = nx.Graph(list(links))
    graph.add_node(node)
    return set(nx.node_connected_component(graph, node))
