"""Runs the probes of a protocol client, and takes what the server lacks out of the adapter's capabilities.

The workloads depend on the result, so the probes run before a run is planned, on a cluster of their own. The result
is kept only until the command ends, since the server may be replaced at any time.
"""

from __future__ import annotations

import tempfile
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from pathlib import Path

from msgspec.structs import replace

from splitbrain.harness.adapter_check.conformance import ClusterOpener, save_logs
from splitbrain.harness.adapters.catalog import PreparedAdapter
from splitbrain.harness.adapters.loader import AdapterError
from splitbrain.harness.cluster import ClusterError, StartupError
from splitbrain.harness.clusters.real_cluster import RealCluster
from splitbrain.harness.process.ledger import temp_folder_prefix
from splitbrain.harness.topology import generate_node_names
from splitbrain.harness.util.text import join_with_and
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.request_kinds import select_request_kinds

PROBE_TIMEOUT_SECONDS = 180.0
UNSUPPORTED = "left out by the probe"

_evidence_by_server: dict[str, dict[str, str]] = {}


def fit_adapter_to_server(
    adapter: PreparedAdapter,
    open_cluster: ClusterOpener,
    print_message: Callable[[str], None],
    node_count: int,
    skipped: Sequence[str] = (),
    addresses: Sequence[str] = (),
) -> PreparedAdapter:
    """Returns the adapter without the features that its server lacks. Raises `ClusterError` if that does not start.

    `skipped` has the kinds of request that the user has turned off, and `addresses` the nodes of an external cluster.
    """
    if adapter.capabilities.protocol is None:
        return adapter
    disabled = select_request_kinds(_list_kinds(adapter), (*skipped, *adapter.capabilities.skip_requests))
    evidence: dict[str, str] = {}
    for build in filter(None, (adapter, adapter.other_build)):
        choice = build.choice
        server = repr((build.name, build.digest, build.image, choice.build, choice.options, disabled, addresses))
        if server not in _evidence_by_server:
            print_message("probing what the server supports")
            probed = build.with_settings(disabled_requests=disabled, workloads=[], is_probe=True)
            _evidence_by_server[server] = _run_probes(probed, open_cluster, print_message, node_count)
            for note in _describe_missing_features(_evidence_by_server[server]):
                print_message(note)
        evidence |= _evidence_by_server[server]
    return _remove_features(adapter, evidence)


def _remove_features(adapter: PreparedAdapter, evidence: Mapping[str, str]) -> PreparedAdapter:
    capabilities, kinds = adapter.capabilities, _list_kinds(adapter)
    # The method `add` of sets says nothing about the operation `add` of counters, which has another method.
    optional = {kind for each in WORKLOADS.values() for kind in (*each.optional_operations, *each.request_kinds)}
    names = [name for name in evidence if name in optional or name not in capabilities.methods]
    missing_kinds = {name: UNSUPPORTED for name in names if select_request_kinds(kinds, [name])}
    capabilities = replace(
        capabilities,
        methods=tuple(method for method in capabilities.methods if method not in evidence),
        maintenance=tuple(method for method in capabilities.maintenance if method not in evidence),
        has_leader=capabilities.has_leader and "is_leader" not in evidence,
        has_local_state=capabilities.has_local_state and "local_state" not in evidence,
        skip_requests=missing_kinds | capabilities.skip_requests,
        notes=(*capabilities.notes, *_describe_missing_features(evidence)),
    )
    disabled = select_request_kinds(kinds, capabilities.skip_requests)
    return replace(adapter, capabilities=capabilities).with_settings(disabled_requests=disabled)


def _list_kinds(adapter: PreparedAdapter) -> list[str]:
    kinds = {kind for workload in WORKLOADS.values() for kind in workload.list_request_kinds()}
    return sorted({*kinds, *adapter.capabilities.request_kinds})


def _describe_missing_features(evidence: Mapping[str, str]) -> list[str]:
    names_by_reason = defaultdict(list)
    for name, reason in evidence.items():
        names_by_reason[reason].append(name)
    return [f"the probe left out {join_with_and(names)}: {reason}" for reason, names in names_by_reason.items()]


def _run_probes(
    adapter: PreparedAdapter, open_cluster: ClusterOpener, print_message: Callable[[str], None], node_count: int
) -> dict[str, str]:
    topology = adapter.capabilities.describe_topology(generate_node_names(node_count))
    # `is_leader` may be among the missing features, so the start must not wait for it.
    adapter = replace(adapter, capabilities=replace(adapter.capabilities, has_leader=False))
    with tempfile.TemporaryDirectory(prefix=temp_folder_prefix()) as name:
        folder = Path(name, "probe")
        folder.mkdir()
        try:
            cluster = open_cluster(
                node_ids=topology.node_ids, adapter=adapter, folder=folder, workers=1, say=print_message
            )
            with closing(cluster):
                return _call_probes(cluster)
        except StartupError as error:
            error.args = (f"{error}; see {save_logs(folder, adapter)}",)
            raise
        except (ClusterError, AdapterError) as error:
            raise ClusterError(f"{error}; see {save_logs(folder, adapter)}") from error


def _call_probes(cluster: RealCluster) -> dict[str, str]:
    node = cluster.topology.client_nodes[0]
    try:
        return dict(cluster.client_processes.call_adapter(node, "probe_server", seconds=PROBE_TIMEOUT_SECONDS))
    except AdapterError as error:
        failure = StartupError(str(error))
        failure.exits = cluster.exit_events
        raise failure from error
