"""Traces a real Go program, which must behave as if only its timing had changed."""

import ctypes
import os
import platform
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from random import Random

import pytest

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.holds.breakpoints import INT3, Breakpoints
from splitbrain.harness.holds.ptrace import seize_thread
from splitbrain.harness.holds.tracee import Tracee
from splitbrain.harness.holds.tracer import Hold, HoldRequest, HoldSession, Tracer
from splitbrain.harness.process.faketime import ClockBusyError, ProcessClocks
from splitbrain.harness.process.tree import have_all_stopped
from splitbrain.harness.stacks.ptrace import CONT, INTERRUPT, read_status, send_request
from tests.support.harness.real_time_polling import wait_until
from tests.support.sampling import REPETITION

PTRACE_SETSIGMASK = 0x420B

pytestmark = [
    pytest.mark.skipif(not shutil.which("go") or platform.machine() != "x86_64", reason="needs Go on x86-64"),
    pytest.mark.xdist_group("tracer"),
]


class Program:
    """The running `busy_program.go`, with a tracer of its own."""

    def __init__(self, process: subprocess.Popen[str], log_path: Path) -> None:
        self.process = process
        self.pid = process.pid
        self.errors: list[BaseException] = []
        self.tracer = Tracer(log_path, self.errors.append)

    def send(self, command: str) -> None:
        print(command, file=self.process.stdin, flush=True)

    def ask(self, command: str = "") -> tuple[int, int]:
        """Returns how often `tick` and `transfer` have run."""
        assert self.process.stdout
        self.send(command)
        ticks, transfers = map(int, self.process.stdout.readline().split())
        return ticks, transfers

    def start_holds(self, *functions: str, kills: bool = False, seed: int = 1) -> HoldSession:
        request = HoldRequest(
            kills, seed, select_places=lambda places: [p for p in places if not functions or p.function in functions]
        )
        return self.tracer.start_holds(lambda: [self.pid], request)

    def count_breakpoints(self) -> int:
        places = self.tracer.processes.find_server([self.pid]).places
        with closing(Breakpoints(self.pid)) as code, open(f"/proc/{self.pid}/mem", "rb") as memory:
            return sum(os.pread(memory.fileno(), 1, code.base_address + place)[0] == INT3 for place in places)

    def read_threads(self, field: str) -> list[str]:
        values = []
        for task in Path(f"/proc/{self.pid}/task").iterdir():
            with suppress(ProcessLookupError):
                values.append(read_status(int(task.name))[field])
        return values

    def await_detached(self) -> None:
        wait_until(lambda: set(self.read_threads("TracerPid")) == {"0"})

    def await_progress(self) -> None:
        before = self.ask()
        wait_until(lambda: all(new > old for new, old in zip(self.ask(), before, strict=True)))


@pytest.fixture(scope="module", params=["exe", pytest.param("pie", marks=pytest.mark.thorough)])
def executable(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    path, source = tmp_path_factory.mktemp("go") / "busy", Path(__file__).with_name("busy_program.go")
    subprocess.run(["go", "build", f"-buildmode={request.param}", "-ldflags=-s -w", "-o", path, source], check=True)
    return path


@pytest.fixture
def program(executable: Path, tmp_path: Path) -> Iterator[Program]:
    # The collector would wait for a held thread, and stop the others.
    environment = {**os.environ, "GOGC": "off"}
    with subprocess.Popen(executable, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment) as run:
        program = Program(run, tmp_path / "tracer.log")
        with closing(program.tracer):
            program.ask()
            yield program
            run.kill()
    assert not any(log.read_text() for log in tmp_path.glob("tracer.log"))
    assert not program.errors


def await_hold(session: HoldSession) -> Hold:
    holds: list[Hold] = []

    def has_held() -> bool:
        holds.extend(session.poll().holds)
        return bool(holds)

    wait_until(has_held)
    return holds[0]


def test_one_thread_is_held_while_the_others_run_and_nothing_is_left_afterwards(program: Program) -> None:
    assert program.tracer.unsupported_reason([program.pid]) is None
    session = program.start_holds("main.tick", "main.rare", kills=True)
    assert await_hold(session).place.function == "main.tick"
    ticks, transfers = program.ask()
    wait_until(lambda: program.ask()[1] > transfers + 20)
    assert program.ask()[0] == ticks
    assert program.count_breakpoints()
    session.stop()
    assert not program.count_breakpoints()
    program.await_detached()
    program.await_progress()


def test_thread_moves_on_between_holds(program: Program) -> None:
    session = program.start_holds("main.tick")
    first, second = await_hold(session), await_hold(session)
    assert second.started_ns >= first.started_ns + first.duration_ns
    program.await_progress()


def test_second_session_waits_for_the_first(program: Program) -> None:
    first, second = program.start_holds("main.tick"), program.start_holds("main.transfer")
    await_hold(first)
    second.poll()
    assert await_hold(first).place.function == "main.tick"
    first.stop()
    assert await_hold(second).place.function == "main.transfer"


def test_children_survive_and_holds_go_on_after_exec(program: Program) -> None:
    session = program.start_holds("main.tick", "main.rare")
    await_hold(session)
    program.ask("fork")
    program.ask("vfork")
    program.send("exec")
    program.await_detached()
    exec_ns = time.monotonic_ns()
    wait_until(lambda: await_hold(session).started_ns > exec_ns)
    program.await_progress()


@pytest.mark.thorough
@pytest.mark.parametrize(
    "end, status",
    [
        (lambda program: program.send("exit"), 7),
        (lambda program: program.send("trap"), 2),
        (lambda program: program.process.terminate(), -signal.SIGTERM),
        (lambda program: program.process.kill(), -signal.SIGKILL),
    ],
    ids=["exit", "own-breakpoint", "sigterm", "sigkill"],
)
def test_exit_during_a_hold_reaches_the_parent(program: Program, end: Callable[[Program], None], status: int) -> None:
    session = program.start_holds("main.tick", kills=True)
    await_hold(session)
    end(program)
    assert program.process.wait() == status
    assert not session.poll().holds
    assert not session.stop().holds
    assert not program.tracer.claim_exit("n1", is_trap=False)


def test_pause_outlasts_holds_detaching_and_attaching(program: Program) -> None:
    session = program.start_holds("main.tick", kills=True)
    await_hold(session)
    program.process.send_signal(signal.SIGSTOP)
    wait_until(lambda: have_all_stopped([program.pid]))
    program.send("exit")
    session.stop()
    wait_until(lambda: set(program.read_threads("State")) == {"T (stopped)"})
    session = program.start_holds("main.tick")
    wait_until(lambda: session.poll() and program.count_breakpoints())
    with pytest.raises(subprocess.TimeoutExpired):
        program.process.wait(0.1)
    program.process.send_signal(signal.SIGCONT)
    assert program.process.wait() == 7


def test_no_thread_runs_while_clocks_are_changed(program: Program) -> None:
    session = program.start_holds("main.rare")
    wait_until(lambda: session.poll() and program.count_breakpoints())
    ticks_address, _ = program.ask("locate")
    changes = 0
    while changes < 30:
        program.process.send_signal(signal.SIGSTOP)
        with suppress(ClockBusyError), closing(ProcessClocks(program.pid)) as clocks:
            ticks = clocks._read_memory(ticks_address, 8)
            time.sleep(0.005)
            assert clocks._read_memory(ticks_address, 8) == ticks
            changes += 1
        program.process.send_signal(signal.SIGCONT)


def test_death_of_the_tracer_kills_the_program_and_explains_its_exit(program: Program) -> None:
    await_hold(program.start_holds("main.tick"))
    tracer_pid = int(read_status(program.pid)["TracerPid"])
    assert tracer_pid
    os.kill(tracer_pid, signal.SIGKILL)
    assert program.process.wait() == -signal.SIGKILL
    assert program.tracer.claim_exit("n1", is_trap=False)
    program.tracer.close()
    assert isinstance(program.errors[0], ClusterError)
    program.errors.clear()


@pytest.mark.parametrize("trap", ["late", "pending"])
def test_trap_just_before_detaching_never_reaches_the_program(program: Program, trap: str) -> None:
    """Both cases have a window of microseconds, so the test acts as the daemon and arranges them."""
    tid, _ = program.ask("pin")
    places = program.tracer.processes.find_server([program.pid]).places
    place = min(offset for offset in places if places[offset].function == "main.rare")

    def await_stop() -> tuple[int, int]:
        _, status = os.waitpid(tid, 0)
        return os.WSTOPSIG(status), status >> 16

    def set_signal_mask(mask: ctypes.c_uint64) -> None:
        send_request(PTRACE_SETSIGMASK, tid, ctypes.addressof(mask), ctypes.sizeof(mask))

    with closing(Breakpoints(program.pid)) as breakpoints:
        tracee = Tracee(program.pid, breakpoints, lambda _place: False)
        seize_thread(tid)
        breakpoints.add_places([place])
        breakpoints.arm([place])
        program.send("rare")
        while (stop := await_stop()) != (signal.SIGTRAP, 0):
            tracee.handle_stop(tid, *stop)
        if trap == "pending":  # The kernel puts a blocked signal back into the queue.
            set_signal_mask(ctypes.c_uint64(-1))
            send_request(INTERRUPT, tid)
            send_request(CONT, tid, signal.SIGTRAP)
            stop = await_stop()
            set_signal_mask(ctypes.c_uint64(0))
        tracee.detach()
        tracee.handle_stop(tid, *stop)
        while tracee.threads:
            tracee.handle_stop(tid, *await_stop())
    program.await_progress()


def test_program_behind_a_wrapper_is_held_but_not_the_helper_of_a_server(program: Program) -> None:
    with socket.socket() as listener:
        assert program.tracer.processes.find_server([os.getpid(), program.pid]).pid == program.pid
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE, pass_fds=[listener.fileno()]) as server:
            assert "not a Go program" in str(program.tracer.unsupported_reason([server.pid, program.pid]))


def test_reasons_why_holds_are_unsupported(program: Program, tmp_path: Path) -> None:
    assert "not visible" in str(program.tracer.unsupported_reason([]))
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as wrapper:
        assert program.tracer.unsupported_reason([wrapper.pid, program.pid]) is None
    await_hold(program.start_holds("main.tick"))
    with closing(Tracer(tmp_path / "tracer.log", program.errors.append)) as second_tracer:
        assert "cannot be traced" in str(second_tracer.unsupported_reason([program.pid]))
        assert not second_tracer.start_holds(lambda: [program.pid], HoldRequest(kills=False, seed=1)).poll().holds


@pytest.mark.thorough
@pytest.mark.slow
@pytest.mark.parametrize("rounds", [100, pytest.param(1500, marks=REPETITION)])
def test_program_survives_attaching_and_detaching_while_threads_come_and_go(program: Program, rounds: int) -> None:
    rng = Random(1)
    program.ask("churn")
    reached_rounds = 0
    while reached_rounds < rounds:
        session = program.start_holds(*rng.choice([(), ("main.tick",)]), seed=reached_rounds)
        session.poll()
        time.sleep(rng.uniform(0, 0.04))
        if rng.random() < 0.2:
            program.process.send_signal(signal.SIGSTOP)
        reached_rounds += bool(session.stop().reached)
        program.process.send_signal(signal.SIGCONT)
        program.ask()
    program.await_detached()
    assert not program.count_breakpoints()
    program.await_progress()
