"""Tests that a failure of tracing is never blamed on the store, in both types of local network."""

import os
import platform
import shutil
import signal
from pathlib import Path
from typing import NoReturn

import pytest

from splitbrain.harness.clusters import local_cluster
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.holds.tracer import HoldProgress, HoldSession
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.process.tree import descendant_pids
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.stacks.ptrace import read_status
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.progress import SilentProgress

pytestmark = [
    pytest.mark.thorough,
    pytest.mark.skipif(not shutil.which("etcd") or platform.machine() != "x86_64", reason="needs etcd on x86-64"),
]


def refuse_namespaces(*_: object) -> NoReturn:
    raise HostError("namespaces are forbidden")


@pytest.mark.parametrize(
    "network, accident, reason",
    [
        ("namespaces", signal.SIGKILL, "the tracer"),
        ("proxy", signal.SIGKILL, "the tracer"),
        ("proxy", signal.SIGSTOP, "the tracer did not respond"),
        ("namespaces", signal.SIGTRAP, "perhaps at a breakpoint"),
    ],
)
def test_failure_of_tracing_is_infrastructure(
    network: str, accident: signal.Signals, reason: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    poll = HoldSession.poll

    def poll_and_cause_accident(session: HoldSession, *arguments) -> HoldProgress:
        progress = poll(session, *arguments)
        if progress.holds:
            monkeypatch.setattr(HoldSession, "poll", poll)
            (pid,) = session._list_pids()
            tracer_pid = int(read_status(pid)["TracerPid"])
            assert tracer_pid
            assert network != "proxy" or pid in descendant_pids(tracer_pid), "Yama lets only ancestors trace"
            os.kill(pid if accident is signal.SIGTRAP else tracer_pid, accident)
        return progress

    monkeypatch.setattr(HoldSession, "poll", poll_and_cause_accident)
    if network == "proxy":
        monkeypatch.setattr(local_cluster, "NamespaceNetwork", refuse_namespaces)
    plan = Plan(system="etcd", nodes=3, faults=("hold",), seconds=40.0, rate=30.0, out=str(tmp_path))
    result = run_plan(plan, SilentProgress())
    assert result.outcome == Outcome.INFRASTRUCTURE, result.reasons
    assert reason in " ".join(result.reasons)
