"""Tests that msgspec has analyzed the struct types which several threads decode, as soon as they are imported."""

from __future__ import annotations

import subprocess
import sys

import pytest

# A thread switch needs Python code to run. So the first use of a type is safe if msgspec calls no Python function.
PRINT_CALLS_OF_FIRST_USE = """
import sys
import msgspec
from splitbrain.harness.{module} import {name}

calls = []
sys.setprofile(lambda frame, event, _: calls.append(frame.f_code.co_name) if event == "call" else None)
msgspec.json.Decoder({name})
sys.setprofile(None)
print(calls)
"""


@pytest.mark.sampled(every=4)
@pytest.mark.parametrize(
    "module, name",
    [
        ("faults.crashes.records", "Crash"),
        ("disk.disk_fault_interface", "SyncCounts"),
        ("disk.disk_fault_interface", "TrapState"),
        ("process.rpc_server", "RpcReply"),
        ("adapters.clients.watch_streams", "WatchRequest"),
        ("adapters.client_program.protocol", "Ready"),
        ("adapters.client_program.protocol", "Response"),
    ],
)
def test_the_first_use_of_a_shared_struct_runs_no_python_code(module: str, name: str) -> None:
    program = PRINT_CALLS_OF_FIRST_USE.format(module=module, name=name)
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "[]\n"
