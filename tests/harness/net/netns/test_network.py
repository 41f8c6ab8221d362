"""The network of a run as the machine of its bridge can bend it, where that machine has addresses on the bridge itself."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

PROGRAM = """
import json, os, sys, time
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.net.netns.bridge_network import HostNetwork
from splitbrain.harness.net.netns.links import Interfaces
from splitbrain.harness.net.netns.unshare import isolate
from splitbrain.harness.process.setns import new_network, within
try:
    isolate()
except HostError as error:
    sys.exit(str(error))
HOME, OBSERVER, NODE = "10.77.0.101", "10.77.0.201", "10.77.0.11"
here = Interfaces()
here.add_bridge("bridge")
network = HostNetwork("test", "bridge", [HOME, OBSERVER])
handle = new_network()
here.add_cable("port", "bridge", "eth0", handle)
here.use("port")

def furnish():
    there = Interfaces()
    there.use("eth0")
    there.add_address("eth0", NODE)
    there.await_carrier("eth0")

within(f"/proc/self/fd/{handle}", furnish)
here.await_carrier("port")
network.place_in(NODE, f"/proc/self/fd/{handle}")
PAIRS = [(HOME, NODE), (NODE, HOME), (OBSERVER, NODE)]

def told(by_pair):
    print(json.dumps([by_pair[pair] for pair in PAIRS]))

def slow_ones():
    tries = [network.times(PAIRS, 20) for _ in range(5)]  # a busy machine is not slow every time
    return {pair: min(each[pair] for each in tries) >= 100 for pair in PAIRS}

network.spoil([(HOME, NODE)], {"delay": 0.1, "jitter": 0})
told(slow_ones())
network.spoil([(NODE, HOME)], {"delay": 0.1, "jitter": 0})
network.mend([(HOME, NODE)], {"delay": 0.1, "jitter": 0})
told(slow_ones())
network.cut([(HOME, NODE), (NODE, HOME)])
told(network.passing(PAIRS))
network.close()
"""


def test_what_the_machine_itself_sends_and_gets_can_be_slow_and_cut_off() -> None:
    """So it is on Docker, where clients stand on the bridge's own machine."""
    run = subprocess.run([sys.executable, "-P", "-c", PROGRAM], capture_output=True, text=True, check=False)
    if "user namespace is allowed here" in run.stderr:
        pytest.skip(run.stderr.strip())
    assert run.stderr == ""
    slow, slow_the_other_way, passing = (json.loads(line) for line in run.stdout.splitlines())
    assert slow == [True, False, False]
    assert slow_the_other_way == [False, True, False]
    assert passing == [False, False, True]
