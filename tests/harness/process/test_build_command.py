"""Tests that a build ends in time and with its children, and that a night then goes on."""

import os
import select
import subprocess
import sys
import threading

import pytest

from splitbrain.harness.adapters.preparation.git_builds import BuildError, build_store_from_source
from splitbrain.harness.process.build_command import (
    LIMIT_VARIABLE,
    MAX_OUTPUT_BYTES,
    limit_builds,
    read_build_limit_seconds,
    run_build_command,
)
from splitbrain.harness.util.errors import UsageError
from tests.support.harness.store_clone import MAKE, build, commit_change, create_store

CHILD = "exec 3>alive; sleep 300 & echo started >&3"  # The child keeps the FIFO and the build's output open.


@pytest.fixture
def fifo(tmp_path):
    os.mkfifo(tmp_path / "alive")
    with open(os.open(tmp_path / "alive", os.O_RDONLY | os.O_NONBLOCK), "rb", buffering=0) as reader:
        yield reader


def read_next(fifo):
    """Returns no bytes once all writers have ended."""
    assert select.select([fifo], [], [], 120)[0]
    return fifo.read(100)


def test_build_is_over_when_its_command_ends_and_takes_its_child_along(tmp_path, fifo):
    result = run_build_command(["sh", "-c", f"{CHILD}; echo done"], tmp_path, os.environ)
    assert result == (None, ["done"], False)
    assert (read_next(fifo), read_next(fifo)) == (b"started\n", b"")


def test_build_ends_with_its_child_if_splitbrain_is_killed(tmp_path, fifo):
    code = f"import os, {run_build_command.__module__} as m; m.run_build_command(os.sys.argv[1:], '.', os.environ)"
    with subprocess.Popen([sys.executable, "-c", code, "sh", "-c", f"{CHILD}; wait"], cwd=tmp_path) as process:
        assert read_next(fifo) == b"started\n"
        process.kill()
    assert read_next(fifo) == b""


def test_endless_output_is_stopped_and_not_kept(tmp_path):
    with limit_builds(0.3):
        result = run_build_command(["yes", "x" * 99], tmp_path, os.environ)
    assert result.has_timed_out
    assert len(result.last_lines) <= MAX_OUTPUT_BYTES // 100 + 2


def test_users_limit_comes_before_a_campaigns(monkeypatch):
    monkeypatch.setenv(LIMIT_VARIABLE, "3")
    with limit_builds(15):
        assert read_build_limit_seconds() == 180
    monkeypatch.setenv(LIMIT_VARIABLE, "3m")
    with pytest.raises(UsageError, match="number of minutes"):
        read_build_limit_seconds()


@pytest.mark.parametrize("revision", ["", "git:HEAD"])
def test_hung_build_is_waited_for_once_and_again_after_a_change(tmp_path, monkeypatch, revision):
    store, messages = create_store(tmp_path, monkeypatch), []
    for name in ("hangs", "", "still hangs"):
        if name:
            commit_change(store.folder, name)
        with limit_builds(0.1), pytest.raises(BuildError, match=f"cannot be built.*after 0.1 s.*{LIMIT_VARIABLE}"):
            build_store_from_source(store, revision, ["sleep", "300"], messages.append)
    assert sum(message.startswith("building") for message in messages) == 2


def test_wait_for_another_build_is_announced(tmp_path, monkeypatch):
    store, announced = create_store(tmp_path, monkeypatch), threading.Event()

    def note(message):
        if message.startswith("waiting for another"):
            announced.set()

    second = threading.Thread(target=build_store_from_source, args=(store, "", MAKE, note))

    def start_second(_message):
        second.start()
        announced.wait(120)

    build_store_from_source(store, "", MAKE, start_second)
    second.join()
    assert announced.is_set()
    assert build(store, "").folder == store.folder
