"""Crashes a native store in each type of cluster, and reads the stacks in the exit events."""

import gc
import os
import re
import secrets
import signal
import tarfile
import time
from contextlib import closing
from pathlib import Path

import pytest

from splitbrain.harness.adapters.catalog import find_and_set_up_adapter
from splitbrain.harness.cluster import ClusterError, NodeEvent
from splitbrain.harness.clusters import real_cluster
from splitbrain.harness.containers.images import import_rootfs_as_image
from splitbrain.harness.defaults import BUILTIN
from splitbrain.harness.event_kinds import EXIT_EVENTS
from splitbrain.harness.nodes.crashes.exit_reader import read_crash
from splitbrain.harness.runner.real_cluster_session import choose_cluster_start_function
from splitbrain.harness.stacks.ptrace import read_status
from splitbrain.harness.stacks.stack_file import StackFile
from splitbrain.harness.util.threads import map_in_threads
from tests.support.harness.crashing_program import build_crashing_program, needs_elfutils
from tests.support.harness.local_clusters import ClusterObserver
from tests.support.harness.real_time_polling import wait_until

pytestmark = needs_elfutils

ADAPTER = """
from splitbrain.systems import *
class Store(System):
    port = 7000
    time_scale = 3
    def environment(self, node): return {"HOST": node.host}
    def read(self, client, key): pass
    def write(self, client, key, value): pass
"""
OTHER_USER = os.getuid() or 1234


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    return build_crashing_program(tmp_path_factory.mktemp("build"), "-g", "-static")


@pytest.fixture(scope="module")
def image(engine, program):
    with tarfile.open(program.with_name("rootfs.tar"), "w") as tar:
        tar.add(program, "store")
    tag = f"splitbrain-crash-test:{secrets.token_hex(4)}"
    import_rootfs_as_image(engine, program.with_name("rootfs.tar"), tag, [])
    yield tag
    engine.images.remove(tag, force=True)


def write_adapter(folder, *members):
    (folder / "store.py").write_text(ADAPTER + "".join(f"    {member}\n" for member in members))
    return str(folder / "store.py")


def define_command(program, bug="serve"):
    return f"def command(self, node, nodes): return ['{program}', '{bug}']"


def open_cluster(folder, system, cluster="local", node="n1"):
    adapter = find_and_set_up_adapter(system, "current", {"cluster": cluster, "seed": 1}, print)
    start = choose_cluster_start_function(cluster, adapter)
    return closing(start(node_ids=(node,), adapter=adapter, folder=folder, workers=1, say=print, families=["power"]))


def trigger_bug(cluster, signal_number):
    (node,) = cluster.nodes.values()
    node.start()
    wait_until(lambda: node.is_serving)
    (pid,) = node.runtime.process_ids()
    os.kill(pid, signal_number)


def await_stack(cluster):
    event = ClusterObserver(cluster).await_report(lambda it: isinstance(it, NodeEvent) and it.kind in EXIT_EVENTS)
    assert event.fields["code"] == -signal.SIGSEGV
    return event.fields["stack"]


def assert_two_bugs_differ(cluster, module):
    for signal_number, function in ((signal.SIGUSR1, "append_entry"), (signal.SIGUSR2, "truncate_log")):
        trigger_bug(cluster, signal_number)
        stack = await_stack(cluster)
        assert "missing" not in stack
        assert [frame["function"] for frame in stack["frames"][:3]] == [function, "serve", "main"]
        assert stack["frames"][0].keys() == {"module", "offset", "function", "file", "line"}
        assert stack["frames"][0]["module"] == module
    assert not list(cluster.backend.folder.rglob("core*"))


def test_processes(program, tmp_path):
    with open_cluster(tmp_path, write_adapter(tmp_path, define_command(program))) as cluster:
        assert_two_bugs_differ(cluster, str(program))
    assert not cluster.nodes["n1"].stack_file.path.parent.exists()


@pytest.mark.docker
@pytest.mark.slow
def test_containers_that_switch_the_user(image, tmp_path):
    system = write_adapter(tmp_path, define_command("/store"), f"image = '{image}'", f"run_as = '{OTHER_USER}'")
    with open_cluster(tmp_path, system, "docker") as cluster:
        assert_two_bugs_differ(cluster, "/store")


@pytest.mark.docker
@pytest.mark.slow
def test_compose_service_without_privileges(image, compose_program, tmp_path):
    service = f"image: '{image}', command: [/store, serve], user: '{OTHER_USER}', cap_drop: [ALL], read_only: true"
    (tmp_path / "compose.yaml").write_text(f"services: {{db: {{{service}}}}}")
    system = write_adapter(tmp_path, "compose = 'compose.yaml'", "roles = {'db': Role(port=7000, clients=True)}")
    with open_cluster(tmp_path, system, "docker", node="db") as cluster:
        assert_two_bugs_differ(cluster, "/store")


def test_kill_does_not_hide_a_crash_whose_stack_is_being_saved(program, tmp_path):
    with open_cluster(tmp_path, write_adapter(tmp_path, define_command(program))) as cluster:
        node = cluster.nodes["n1"]
        # This holds init back, as large debug information would.
        os.kill(node.pid, signal.SIGSTOP)
        node.stack_file.path.write_text("{'frames': []}\n")
        trigger_bug(cluster, signal.SIGUSR1)
        node.kill()
        assert await_stack(cluster)["frames"][0]["function"] == "append_entry"


def test_cluster_that_never_comes_up_names_the_stack(program, tmp_path):
    with pytest.raises(ClusterError, match="n1 exited with -11; it wrote nothing; its stack: append_entry < main"):
        open_cluster(tmp_path, write_adapter(tmp_path, define_command(program, "append")))


def list_tracers(cluster):
    return [int(read_status(pid)["TracerPid"]) for pid in cluster.nodes["n1"].runtime.process_ids()]


@pytest.mark.thorough
def test_switch(program, tmp_path, monkeypatch):
    system = write_adapter(tmp_path, define_command(program))
    monkeypatch.setenv("SPLITBRAIN_CRASH_STACKS", "off")
    with open_cluster(tmp_path, system) as cluster:
        assert list_tracers(cluster) == [0]
        trigger_bug(cluster, signal.SIGUSR1)
        assert await_stack(cluster) == {"frames": [], "missing": "crash stacks are off: set SPLITBRAIN_CRASH_STACKS=on"}


def test_switch_in_the_nodes_environment_is_validated(program, tmp_path):
    system = write_adapter(tmp_path, define_command(program), "environment = {'SPLITBRAIN_CRASH_STACKS': 'never'}")
    with pytest.raises(ClusterError, match="must be on or off"):
        open_cluster(tmp_path, system)


@pytest.mark.thorough
def test_built_in_store_is_not_traced(tmp_path):
    with open_cluster(tmp_path, BUILTIN) as cluster:
        assert list_tracers(cluster) == [0]


@pytest.mark.thorough
def test_stripped_program_is_named_by_its_offset_and_its_build(tmp_path):
    program = build_crashing_program(tmp_path, "-s", "-Wl,--build-id=0x0123456789abcdef")
    with open_cluster(tmp_path, write_adapter(tmp_path, define_command(program))) as cluster:
        trigger_bug(cluster, signal.SIGUSR1)
        crash = read_crash({"code": -signal.SIGSEGV, "stack": await_stack(cluster)})
    assert re.fullmatch(rf"at {program.name}\+0x\w+ \(build 01234567\)", crash.site)


@pytest.mark.thorough
@pytest.mark.parametrize("own, expected", [(None, b"1"), ("full", b"full")])
def test_nodes_are_asked_for_rusts_backtraces(program, tmp_path, monkeypatch, own, expected):
    monkeypatch.delenv("RUST_BACKTRACE", raising=False)
    if own:
        monkeypatch.setenv("RUST_BACKTRACE", own)
    with open_cluster(tmp_path, write_adapter(tmp_path, define_command(program))) as cluster:
        (pid,) = cluster.nodes["n1"].runtime.process_ids()
        assert b"RUST_BACKTRACE=" + expected in Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")


def test_error_of_the_harness_is_not_taken_for_a_slow_start(program, tmp_path, monkeypatch):
    def fail(_fields):
        raise RuntimeError("the crash could not be read")

    monkeypatch.setattr(real_cluster, "attach_crash", fail)
    with pytest.raises(RuntimeError, match="the crash could not be read"):
        open_cluster(tmp_path, write_adapter(tmp_path, define_command(program, "append")))


def test_threads_read_stacks_at_the_same_time(tmp_path):
    def let_other_thread_run(_phase, _info):
        time.sleep(0.001)

    def read(depth):
        return read(depth - 1) if depth else [file.read_stack() for _ in range(20)]

    file = StackFile(tmp_path / "stack")
    file.path.write_text(ascii({"frames": [{"module": "store", "offset": offset} for offset in range(500)]}))
    gc.callbacks.append(let_other_thread_run)  # Collections happen in the middle of a parse.
    try:
        assert {len(stack.frames) for stacks in map_in_threads(read, [0, 3]) for stack in stacks} == {500}
    finally:
        gc.callbacks.remove(let_other_thread_run)
