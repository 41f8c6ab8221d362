"""Tests the writes that newer kernels allow only to a tracer. These also work on kernels that do not demand them."""

import signal
import subprocess
import sys
from contextlib import closing

import pytest

from splitbrain.harness.holds.breakpoints import identify_executable
from splitbrain.harness.holds.tracer import Tracer
from splitbrain.harness.holds.tracer_daemon import TraceRequest
from splitbrain.harness.process import node_init_process
from splitbrain.harness.process.code_patches import write_as_tracer
from splitbrain.harness.process.tree import is_process_tree_stopped, signal_process_tree
from splitbrain.harness.stacks import libdw, ptrace
from tests.support.harness.real_time_polling import wait_until

PROGRAM = """
import ctypes, mmap, os
libc, page = ctypes.CDLL(None), mmap.mmap(-1, 5, flags=mmap.MAP_PRIVATE)
libc.prctl(0x59616D61, ctypes.c_long(-1))  # PR_SET_PTRACER_ANY
address = ctypes.addressof(ctypes.c_char.from_buffer(page))
libc.mprotect(ctypes.c_void_p(address), 5, mmap.PROT_READ)
print(os.getpid(), address, flush=True)
input()
print(page[:].decode())
"""


@pytest.mark.parametrize("tracer", ["none", "init", "holds"])
def test_patch_arrives_and_leaves_the_node_stopped_with_its_tracer(tmp_path, monkeypatch, tracer):
    if tracer == "init" and not libdw.library:
        pytest.skip(libdw.NOT_INSTALLED)
    states, read_status = [], ptrace.read_status
    monkeypatch.setattr(
        ptrace,
        "read_status",
        lambda tid: read_status(tid) | ({"State": states.pop()} if states and tid == init.pid else {}),
    )
    options = [node_init_process.STACK_FILE_OPTION, tmp_path / "stack"] if tracer == "init" else []
    command = [sys.executable, "-I", "-S", node_init_process.__file__, *options, sys.executable, "-c", PROGRAM]
    with (
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as init,
        closing(Tracer(tmp_path / "log", print)) as holds,
    ):
        try:
            pid, address = map(int, init.stdout.readline().split())
            if tracer == "holds":
                holds.start_trace(TraceRequest(pid, identify_executable(pid), {}, seed=0, kills=False))
            tracer_pid = ptrace.read_status(pid)["TracerPid"]
            assert (tracer_pid == "0") == (tracer == "none")
            signal_process_tree(init.pid, signal.SIGSTOP)
            wait_until(lambda: is_process_tree_stopped(init.pid))
            for offset, letter in enumerate(b"patch"):
                # An init that has just been patched itself runs for a moment before it stops again.
                states = ["R"]
                write_as_tracer(pid, address + offset, bytes([letter]))
            wait_until(lambda: is_process_tree_stopped(init.pid))
            assert ptrace.read_status(pid)["TracerPid"] == tracer_pid
        finally:
            signal_process_tree(init.pid, signal.SIGCONT)
        assert (init.communicate("\n")[0], init.returncode) == ("patch\n", 0)
    with pytest.raises(ProcessLookupError):
        write_as_tracer(pid, address, b"x")
