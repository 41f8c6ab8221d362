"""Crashes real builds of programs whose three bugs share a helper, a logger and the start of a thread."""

import os
import subprocess
import sys

import msgspec
import pytest

from splitbrain.harness.diagnosis.failure import identify, needs_conditions
from splitbrain.harness.nodes.crashes.runtimes.rust import BACKTRACE_ENVIRONMENT
from splitbrain.harness.process import node_init_process
from splitbrain.harness.stacks.stack_file import StackFile
from tests.support.harness.crash_logs.recorder import HERE
from tests.support.harness.crashing_program import needs_elfutils, require_program
from tests.support.harness.scripted_run import ScriptedRun

pytestmark = [needs_elfutils, pytest.mark.slow]

BUGS = ("load", "apply", "compact")
INIT = (sys.executable, "-I", "-S", node_init_process.__file__, node_init_process.STACK_FILE_OPTION)
SOURCES = {"go": "kv.go", "rustc": "kv.rs", "g++": "kv.cc", "javac": "Kv.java"}
JAVA = "java -XX:-CreateCoredumpOnCrash"
# The command that builds it, the command that runs it, and whether its bugs are identified
BUILDS = [
    ("go build", "./kv", True),
    ("g++ -o kv -O2 -g", "./kv", True),
    ("g++ -o kv -O2", "./kv", False),
    ("g++ -o kv -O2 -g -DTAIL_CALLS", "./kv", False),
    ("javac -d . -g:none", f"{JAVA} Kv", True),
    ("javac -d . -g", f"{JAVA} -Dunsafe=true Kv", True),
    ("rustc -Copt-level=3 -Cdebuginfo=line-tables-only", "./kv", True),
    ("rustc -Copt-level=3 -Cdebuginfo=line-tables-only --cfg merged", "./kv", False),
    ("rustc -Copt-level=3 -Cstrip=symbols", "./kv", False),
]
MORE_BUILDS = [
    ("go build -gcflags=-N -gcflags=-l", "./kv", True),
    ("go build -trimpath -ldflags=-s", "./kv", True),
    ("g++ -o kv -g", "./kv", True),
    ("g++ -o kv -s", "./kv", False),
    ("g++ -o kv -O2 -s", "./kv", False),
    ("javac -d . -g", f"{JAVA} Kv", True),
    ("rustc -Copt-level=3 -Cdebuginfo=line-tables-only -Cpanic=abort", "./kv", True),
    ("rustc -Copt-level=3 -Cstrip=symbols -Cpanic=abort", "./kv", False),
    ("rustc -g -Csymbol-mangling-version=v0", "./kv", True),
    *(
        (f"rustc -Cdebuginfo={info} -Copt-level={level}", "./kv", info not in {"none", "line-directives-only"})
        for info in ("none", "line-directives-only", "line-tables-only", "limited", "full")
        for level in "0123sz"
    ),
]


def crash(folder, command, name):
    """Returns the signature of the run's only failure."""
    stack_file = StackFile(folder / "stack")
    stack_file.clear()
    process = subprocess.run(
        [*INIT, stack_file.path, *command.split()],
        cwd=folder,
        env=os.environ | BACKTRACE_ENVIRONMENT,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    fields = {"stack": msgspec.to_builtins(stack_file.read_stack())} if stack_file.has_crash() else {}
    (folder / name).mkdir()
    run = ScriptedRun(folder / name)
    run.exit_node("n1", 1, process.stdout, crashed=True, code=process.returncode, **fields)
    (finding,) = run.analyze_findings()
    return identify(finding).signature


@pytest.mark.parametrize(
    "build, command, is_identified, starts",
    [
        *((*each, 2) for each in BUILDS),
        *(pytest.param(*each, 10, marks=pytest.mark.thorough) for each in (*BUILDS, *MORE_BUILDS)),
    ],
)
def test_each_bug_is_identified_by_its_own_function_or_not_at_all(tmp_path, build, command, is_identified, starts):
    compiler = build.split()[0]
    require_program(compiler)
    subprocess.run([*build.split(), HERE / "programs/three_bugs" / SOURCES[compiler]], cwd=tmp_path, check=True)
    signatures = {bug: crash(tmp_path, f"{command} {bug}", bug) for bug in BUGS}
    for bug, signature in signatures.items():
        assert needs_conditions(signature) != is_identified, signature
        if is_identified or "TAIL_CALLS" in build:
            assert signature.endswith(bug)
    assert {crash(tmp_path, f"{command} load", str(start)) for start in range(1, starts)} == {signatures["load"]}
