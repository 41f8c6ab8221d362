"""Tests delays and partitions for addresses that belong to the host of the bridge, as those of Docker clients do."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

# The script runs in new namespaces, so it needs no privileges and leaves this machine's network alone.
SCRIPT = """
import json, sys
from splitbrain.harness.net.netns.bridge_network import BridgeNetwork
from splitbrain.harness.net.netns.interfaces import NetworkInterfaces
from splitbrain.harness.net.netns.unshare import enter_new_namespaces
from splitbrain.harness.process.setns import call_in_netns, create_netns
from splitbrain.harness.util.errors import HostError
try:
    enter_new_namespaces()
except HostError as error:
    sys.exit(str(error))
CLIENT, OTHER_CLIENT, NODE = "10.77.0.101", "10.77.0.201", "10.77.0.11"
host_interfaces = NetworkInterfaces()
host_interfaces.add_bridge("bridge")
network = BridgeNetwork("test", "bridge", [CLIENT, OTHER_CLIENT])
netns_fd = create_netns()
host_interfaces.add_veth("port", "bridge", "eth0", netns_fd)
host_interfaces.set_link_up("port")

def configure_node_interface():
    node_interfaces = NetworkInterfaces()
    node_interfaces.set_link_up("eth0")
    node_interfaces.add_address("eth0", NODE)
    node_interfaces.await_carrier("eth0")

call_in_netns(f"/proc/self/fd/{netns_fd}", configure_node_interface)
host_interfaces.await_carrier("port")
network.register_address_in_netns(NODE, f"/proc/self/fd/{netns_fd}")
PAIRS = [(CLIENT, NODE), (NODE, CLIENT), (OTHER_CLIENT, NODE)]

def print_by_pair(values):
    print(json.dumps([values[pair] for pair in PAIRS]))

def find_delayed_pairs():
    # A busy machine can slow down single probes, so the fastest of several probes counts.
    measurements = [network.probe_latencies_ms(PAIRS, 20) for _ in range(5)]
    return {pair: min(latencies[pair] for latencies in measurements) >= 100 for pair in PAIRS}

network.add_impairment([(CLIENT, NODE)], {"delay": 0.1, "jitter": 0})
print_by_pair(find_delayed_pairs())
network.add_impairment([(NODE, CLIENT)], {"delay": 0.1, "jitter": 0})
network.remove_impairment([(CLIENT, NODE)], {"delay": 0.1, "jitter": 0})
print_by_pair(find_delayed_pairs())
network.install_partition([(CLIENT, NODE), (NODE, CLIENT)])
print_by_pair(network.probe_reachability(PAIRS))
network.close()
"""


def test_packets_from_and_to_the_host_of_the_bridge_can_be_delayed_and_blocked() -> None:
    result = subprocess.run([sys.executable, "-P", "-c", SCRIPT], capture_output=True, text=True, check=False)
    if "user namespace is allowed here" in result.stderr:
        pytest.skip(result.stderr.strip())
    assert result.stderr == ""
    with_outgoing_delay, with_incoming_delay, reachability = (json.loads(line) for line in result.stdout.splitlines())
    assert with_outgoing_delay == [True, False, False]
    assert with_incoming_delay == [False, True, False]
    assert reachability == [False, False, True]
