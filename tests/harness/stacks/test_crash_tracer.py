"""Crashes real programs under a node's init process."""

import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from splitbrain.harness.process import node_init_process, tree
from splitbrain.harness.stacks.ptrace import read_status
from splitbrain.harness.stacks.stack_file import StackFile
from tests.support.harness.crashing_program import SOURCE, build_crashing_program, needs_elfutils, require_program
from tests.support.harness.real_time_polling import wait_until

pytestmark = needs_elfutils

SEGV, ABRT = -signal.SIGSEGV, -signal.SIGABRT
INIT = (sys.executable, "-I", "-S", node_init_process.__file__, node_init_process.STACK_FILE_OPTION)


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    return build_crashing_program(tmp_path_factory.mktemp("build"), "-g")


@pytest.fixture
def run_node(tmp_path):
    def run(*command, status=SEGV, prefix=()):
        file = StackFile(tmp_path / "stack")
        file.clear()
        assert subprocess.run([*prefix, *INIT, file.path, *command], cwd=tmp_path, check=False).returncode == status
        return file.read_stack() if file.has_crash() else None

    return run


def list_functions(stack, module):
    assert stack.missing is None
    return [frame.function for frame in stack.frames if frame.module == str(module)]


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize(
    "arguments, status, functions",
    [
        ("append", SEGV, ["append_entry", "main"]),
        ("truncate", SEGV, ["truncate_log", "main"]),
        ("abort", ABRT, ["check_term", "main"]),
        ("callback", SEGV, ["run_callback", "main"]),
        ("callback abort", ABRT, ["run_callback", "main"]),
        ("inlined", SEGV, ["inlined", "main"]),
        ("thread", SEGV, ["append_entry", "work"]),
        ("orphan", SEGV, ["append_entry", "work"]),
        ("threads", SEGV, ["append_entry", "work"]),
        ("append return", SEGV, ["append_entry", "main"]),
        ("append raise", SEGV, ["append_entry", "main"]),
        ("thread kill", SEGV, ["append_entry", "work"]),
        ("append abort", ABRT, ["append_entry", "main"]),
        ("append delegate", ABRT, ["append_entry", "main"]),
        ("append exit", 139, ["append_entry", "main"]),
        ("truncate recover 2", SEGV, ["truncate_log", "main"]),
        ("abort recover 2", ABRT, ["check_term", "main"]),
    ],
)
def test_stack_starts_at_the_bug(run_node, program, arguments, status, functions):
    assert list_functions(run_node(program, *arguments.split(), status=status), program)[:2] == functions


@pytest.mark.parametrize(
    "script, status",
    [
        ("$0 append; exit $?", 139),
        ("$0 truncate; $0 append; exit $?", 139),
        ("$0 append; kill -SEGV $$", SEGV),
        ("WRAPPER=$$ $0 daemon", SEGV),
    ],
)
def test_crash_behind_a_wrapper(run_node, program, script, status):
    assert run_node("sh", "-c", script, program, status=status).frames[0].function == "append_entry"


@pytest.mark.parametrize("script, status", [("$0 append; exit 3", 3), ("($0 append; true) &", 0)])
def test_crash_of_a_helper_is_not_the_nodes(run_node, program, script, status):
    assert run_node("sh", "-c", script, program, status=status) is None


@pytest.mark.parametrize("bug", ["kill", "thread-kill"])
def test_signal_to_the_whole_process_never_gives_another_threads_stack(run_node, program, bug):
    stack = run_node(program, bug, status=ABRT)
    assert "kill(2)" in stack.missing if stack.missing else "give_up" in list_functions(stack, program)


def test_overflow_has_64_frames(run_node, program):
    stack = run_node("sh", "-c", "ulimit -s 512; exec $0 overflow", program)
    assert list_functions(stack, program) == ["recurse"] * 64


def test_frames_have_lines_and_repeat(run_node, program):
    stack, lines = run_node(program, "inlined"), SOURCE.read_text().splitlines()
    assert stack.frames == run_node(program, "inlined").frames
    assert {frame.file for frame in stack.frames[:2]} == {str(SOURCE)}
    assert "*nowhere = 4" in lines[stack.frames[0].line - 1]
    assert "inlined();" in lines[stack.frames[1].line - 1]


def test_stripped_library_under_python_names_only_its_exported_functions(run_node, tmp_path):
    library = build_crashing_program(tmp_path, "-shared", "-fPIC", "-s")
    stack = run_node(sys.executable, "-IS", "-c", f"import ctypes; ctypes.CDLL('{library}').call_hidden()")
    assert list_functions(stack, library) == [None, "call_hidden"]
    assert 0 < stack.frames[0].offset < library.stat().st_size


def test_optimized_cpp_has_plain_names(run_node, tmp_path):
    program = build_crashing_program(tmp_path, "-O2", compiler="g++")
    assert list_functions(run_node(program, "abort", status=ABRT), program)[:2] == ["check_term", "main"]


def test_rust_has_names_without_hashes(run_node, tmp_path):
    source = "fn append() { unsafe { (8 as *mut u8).write_volatile(1) } } fn main() { append() }"
    subprocess.run(
        [require_program("rustc"), "-g", "--crate-name=db", "-"], input=source, text=True, cwd=tmp_path, check=True
    )
    assert {"db::append", "db::main"} <= set(list_functions(run_node("./db"), tmp_path / "db"))


def test_core_dumps_are_off(run_node):
    allow_cores = ("sh", "-c", 'ulimit -c $(ulimit -Hc); exec "$@"', "sh")
    run_node("sh", "-c", "test $(ulimit -c) = 0", status=0, prefix=allow_cores)


@pytest.mark.parametrize("options", ["-fsanitize=address", "-fsanitize=address -static-libasan -s", "-fsanitize=leak"])
def test_correct_build_passes_its_leak_check(run_node, tmp_path, options):
    run_node("sh", "-c", "$0 none; exit $?", build_crashing_program(tmp_path, *options.split()), status=0)


def test_preloaded_sanitizer_passes_its_leak_check(run_node, program):
    library = subprocess.check_output(["gcc", "-print-file-name=libasan.so"], text=True).strip()
    run_node("env", f"LD_PRELOAD={library}", program, "none", status=0)


def test_go_is_not_traced_unless_it_is_gosu(run_node, program, tmp_path):
    source = 'package main; import ("os"; "syscall"); func main() { syscall.Exec(os.Args[1], os.Args[1:], nil) }'
    (tmp_path / "launch.go").write_text(source)
    subprocess.run([require_program("go"), "build", "-ldflags=-s", "launch.go"], cwd=tmp_path, check=True)
    stack = run_node("sh", "-c", "$0 truncate; ./launch $0 append; exit $?", program, status=139)
    assert "does not trace a Go program" in stack.missing
    (tmp_path / "launch").rename(tmp_path / "gosu")
    assert run_node("./gosu", program, "append").frames[0].function == "append_entry"


@pytest.mark.parametrize("name", ["java", "beam.smp", "gdb"])
def test_virtual_machines_and_debuggers_are_not_traced(run_node, tmp_path, name):
    grep = shutil.copy(require_program("grep"), tmp_path / name)
    run_node(grep, "-q", "TracerPid:.0", "/proc/self/status", status=0)


def test_embedded_jvm_is_not_traced(run_node, program, tmp_path):
    library = build_crashing_program(tmp_path, "-shared", "-fPIC").rename(tmp_path / "libjvm.so")
    assert "does not trace a JVM" in run_node("env", f"LD_PRELOAD={library}", program, "thread").missing


def test_routine_signals_end_the_tracing(run_node, program):
    assert "routinely" in run_node(program, "truncate", "recover", "1000").missing


def test_node_runs_if_it_cannot_be_traced(run_node, program, tmp_path):
    assert "no other tracer" in run_node(program, "append", prefix=(*INIT, tmp_path / "outer")).missing


def test_node_runs_without_elfutils(run_node, program, tmp_path):
    (tmp_path / "libdw.so.1").write_text("no library")
    assert "apt install elfutils" in run_node(program, "append", prefix=("env", f"LD_LIBRARY_PATH={tmp_path}")).missing


def test_program_that_is_not_dumpable_gets_a_remedy(run_node, program):
    prefix = () if os.getuid() else (require_program("setpriv"), "--bounding-set=-all", "--inh-caps=-all")
    assert "run_as" in run_node(program, "private", prefix=prefix).missing


@pytest.mark.skipif(os.getuid() != 0, reason="only root can make such a program")
def test_setuid_program_gets_a_remedy(run_node, program, tmp_path, capfd):
    tmp_path.chmod(0o711)
    Path(shutil.copy(program, tmp_path / "sudo")).chmod(0o4755)
    prefix = (require_program("setpriv"), "--bounding-set=-sys_ptrace", "--inh-caps=-all")
    run_node("setpriv", "--reuid=1234", "env", "./sudo", "none", status=0, prefix=prefix)
    assert "SPLITBRAIN_CRASH_STACKS=off" in capfd.readouterr().err


def test_pause_stops_every_thread_and_sigterm_still_arrives(program, tmp_path):
    def list_states():
        threads = [thread for pid in tree.descendant_pids(init.pid) for thread in Path(f"/proc/{pid}/task").iterdir()]
        return "".join(read_status(int(thread.name))["State"][0] for thread in threads)

    with subprocess.Popen([*INIT, tmp_path / "stack", program, "idle"]) as init:
        try:
            for _ in range(10):
                wait_until(lambda: list_states() == "SSSS")
                tree.signal_process_tree(init.pid, signal.SIGSTOP)
                wait_until(lambda: tree.is_process_tree_stopped(init.pid))
                tree.signal_process_tree(init.pid, signal.SIGCONT)
            (pid,) = tree.descendant_pids(init.pid)
            wait_until(lambda: list_states() == "SSSS")
            os.kill(pid, signal.SIGSTOP)  # as at a crash point, while init runs on
            wait_until(lambda: list_states() == "tttt")
            init.terminate()
            os.kill(pid, signal.SIGCONT)
            assert init.wait() == -signal.SIGTERM
        finally:
            init.kill()
