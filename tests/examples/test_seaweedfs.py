"""SeaweedFS names sockets in /tmp after its gRPC ports, so runs on one machine must not share those."""

import os
import subprocess
import sys

import pytest

from splitbrain.harness.adapters.preparation.dependencies import install_adapter_libraries
from tests.support.source_tree import ROOT

SCRIPT = """
import runpy, sys, types
store = runpy.run_path(sys.argv[1])["SeaweedFS"]
first, second, node = store.__new__(store), store.__new__(store), types.SimpleNamespace(host="127.0.0.1")
for adapter in (first, second, first):
    print(*(word.split("=")[1] for word in adapter.command(node, [node]) if ".port.grpc=" in word))
"""


@pytest.mark.thorough
def test_simultaneous_runs_get_their_own_ports_and_keep_them() -> None:
    file = ROOT / "examples" / "s3" / "seaweedfs_s3.py"
    libraries = install_adapter_libraries(file, print)
    environment = {**os.environ, "PYTHONPATH": libraries}
    output = subprocess.check_output([sys.executable, "-c", SCRIPT, file], env=environment, text=True)
    first, second, restarted = map(str.split, output.splitlines())
    assert len({*first, *second}) == 8
    assert restarted == first
