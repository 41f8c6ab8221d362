"""The loader finds and configures adapters, and its error messages say what to do."""

from __future__ import annotations

import runpy
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from splitbrain.harness.adapters import loader_process
from splitbrain.harness.adapters.catalog import find_adapter, find_and_set_up_adapter
from splitbrain.harness.adapters.loader import AdapterChoice, AdapterError, find_adapter_line_of_thread, load_adapter
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.process import tree
from splitbrain.harness.util.errors import UsageError
from tests.support.harness.real_time_polling import wait_until


def test_a_missing_py_suffix_is_suggested(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "my_store.py").touch()
    monkeypatch.chdir(tmp_path)
    with pytest.raises(UsageError, match=r"unknown system 'my_store'; did you mean my_store\.py\?"):
        find_adapter("my_store")


def test_a_missing_library_gets_a_hint_at_the_script_block(tmp_path: Path) -> None:
    file = tmp_path / "my_store.py"
    file.write_text("import nothing_of_the_kind\n")
    with pytest.raises(
        AdapterError, match=r"No module named 'nothing_of_the_kind'.* name its package in a `# /// script`"
    ):
        load_adapter(AdapterChoice(str(file)))


def test_interrupted_prepare_ends_with_the_programs_that_it_has_started(tmp_path: Path, monkeypatch) -> None:
    def interrupt(_pipes):
        wait_until(lambda: (tmp_path / "pid").exists() and (tmp_path / "pid").read_text().endswith("\n"))
        children.append(psutil.Process(int((tmp_path / "pid").read_text())))
        raise KeyboardInterrupt

    children = []
    command = ["sh", "-c", f"echo $$ > {tmp_path}/pid; exec sleep 1000"]
    (tmp_path / "my_store.py").write_text(
        "import subprocess\nfrom splitbrain.systems import System\n"
        f"class Store(System):\n    def prepare(self): subprocess.run({command})\n"
    )
    monkeypatch.setattr(loader_process, "_read_until_closed", interrupt)
    with pytest.raises(KeyboardInterrupt):
        find_and_set_up_adapter(str(tmp_path / "my_store.py"), "", {"cluster": "local"}, print, ())
    try:
        wait_until(lambda: tree.have_all_exited({children[0].pid}))
    finally:
        with suppress(psutil.NoSuchProcess):
            children[0].kill()


ADAPTER_WITH_SETTINGS = """
from splitbrain.systems import System

class Store(System):
    settings = {"flush": 1, "level": ("weak", "strong"), "sync": False, "pause": 0.5, "name": ""}

    def prepare(self):
        self.environment = {"LEVEL": self.settings["level"]}
        return {"seen": dict(self.settings)}
"""


def test_settings_get_the_type_of_their_default_before_prepare_runs(tmp_path: Path) -> None:
    file = tmp_path / "my_store.py"
    file.write_text(ADAPTER_WITH_SETTINGS)
    options = ("flush=2", "level=strong", "sync=true", "name=a=b")
    adapter = find_and_set_up_adapter(str(file), "", {"cluster": "local", "seed": 3}, print, options)
    expected = {"flush": 2, "level": "strong", "sync": True, "pause": 0.5, "name": "a=b"}
    assert adapter.metadata == {"settings": expected}
    assert adapter.choice.settings["seen"] == {**expected, "cluster": "local", "seed": 3}
    assert adapter.capabilities.environment == {"LEVEL": "strong"}, "prepare can change the nodes' environment"


@pytest.mark.sampled(every=4)
@pytest.mark.parametrize(
    "option, message",
    [
        ("flsh=2", r"has no setting 'flsh'; it has flush=1, level=weak\|strong, sync=False, pause=0.5, name="),
        ("level=medium", "level must be one of weak, strong"),
        ("flush=1.5", "flush must be a whole number, such as 1"),
        ("sync=perhaps", "sync must be true or false"),
    ],
)
def test_a_setting_that_the_adapter_does_not_know_is_refused(tmp_path: Path, option: str, message: str) -> None:
    file = tmp_path / "my_store.py"
    file.write_text(ADAPTER_WITH_SETTINGS)
    with pytest.raises(UsageError, match=message):
        find_and_set_up_adapter(str(file), "", {"cluster": "local"}, print, (option,))


def test_a_setting_called_node_count_is_refused(tmp_path: Path) -> None:
    file = tmp_path / "my_store.py"
    file.write_text(ADAPTER_WITH_SETTINGS.replace('"pause"', '"node_count": 7, "pause"'))
    with pytest.raises(ClusterError, match="settings has node_count"):
        find_and_set_up_adapter(str(file), "", {"cluster": "local", "seed": 3, "node_count": 3}, print)


def test_a_hung_thread_is_located_by_file_line_and_function(tmp_path: Path) -> None:
    file, has_started, may_return = tmp_path / "größe \N{SNOWMAN}.py", threading.Event(), threading.Event()
    file.write_text("def hangs(inside, go):\n    return inside.set(), go.wait()\n")
    thread = threading.Thread(target=runpy.run_path(str(file))["hangs"], args=(has_started, may_return))
    thread.start()
    has_started.wait()
    location = find_adapter_line_of_thread(thread.ident or 0, file)
    may_return.set()
    thread.join()
    assert location == f"{file.name}:2, in hangs"
    assert find_adapter_line_of_thread(thread.ident or 0, file) == ""


STACK_DUMP_STRESS_TEST = """
import gc, pathlib, random, threading, time
from splitbrain.harness.adapters.loader import find_adapter_line_of_thread

class Connection:
    def __init__(self): self.cycle = self
    def __del__(self): time.sleep(0.0005)  # Like closing a socket, this lets other threads run.

calls = [eval(f"lambda n, {', '.join(f'v{i}=0' for i in range(size))}: call(n - 1)") for size in range(1, 30, 3)]

def call(n):
    return random.choice(calls)(n) if n else time.sleep(0.0001)

def run():
    while True:
        call(random.randrange(30))

thread = threading.Thread(target=run, daemon=True)
thread.start()
gc.set_threshold(40)
for _ in range(60):
    garbage = [Connection() for _ in range(random.randrange(40))]
    del garbage
    find_adapter_line_of_thread(thread.ident, pathlib.Path())
print("alive", flush=True)
"""


def test_locating_a_running_thread_does_not_crash_the_interpreter() -> None:
    process = subprocess.run(
        [sys.executable, "-c", STACK_DUMP_STRESS_TEST], capture_output=True, text=True, check=False
    )
    assert (process.returncode, process.stdout) == (0, "alive\n"), process.stderr


def test_an_adapter_without_a_repository_may_use_source_and_make_for_itself(tmp_path: Path) -> None:
    """Some adapters are older than these two attributes."""
    file = tmp_path / "my_store.py"
    file.write_text(
        """
from splitbrain.systems import System

class Store(System):
    def __init__(self):
        self.source = "/srv/store"

    def make(self, what):
        return f"{self.source}/{what}"

    def prepare(self):
        return {"program": self.make("server")}
"""
    )
    adapter = find_and_set_up_adapter(str(file), "", {"cluster": "local", "seed": 1}, print)
    assert adapter.choice.settings["program"] == "/srv/store/server"
    assert adapter.capabilities.make == ()
