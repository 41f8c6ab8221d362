"""Tests the arguments with which `splitbrain worker` starts Dask."""

import os
from types import SimpleNamespace

import pytest

from splitbrain.harness.commands import worker
from splitbrain.harness.commands.declarations.worker import WorkerArgs


@pytest.mark.parametrize("address", ["", "tcp://127.0.0.1:8786"])
def test_status_pages_of_dask_stay_on_loopback(monkeypatch: pytest.MonkeyPatch, address: str) -> None:
    arguments: list[str] = []
    monkeypatch.setattr(worker, "install_and_import", lambda *_: SimpleNamespace(__file__=__file__))
    monkeypatch.setattr(os, "execve", lambda _program, argv, _environment: arguments.extend(argv))
    worker.serve_remote_campaign_jobs(WorkerArgs(address, scheduler=not address))
    assert "--dashboard-address 127.0.0.1:" in " ".join(arguments)
