"""An adapter that a user names wrongly, or that lacks a library: the message says what to do."""

from __future__ import annotations

import runpy
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from splitbrain.harness.adapters.catalog import find_adapter, prepare_adapter
from splitbrain.harness.adapters.loader import AdapterChoice, AdapterError, load_adapter, locate_thread
from splitbrain.harness.util.errors import UsageError


def test_a_file_without_its_ending_is_suggested(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "my_store.py").touch()
    monkeypatch.chdir(tmp_path)
    with pytest.raises(UsageError, match=r"unknown system 'my_store'; did you mean my_store\.py\?"):
        find_adapter("my_store")


def test_an_adapter_that_lacks_a_library_is_told_where_to_name_it(tmp_path: Path) -> None:
    file = tmp_path / "my_store.py"
    file.write_text("import nothing_of_the_kind\n")
    with pytest.raises(
        AdapterError, match=r"No module named 'nothing_of_the_kind'.* name its package in a `# /// script`"
    ):
        load_adapter(AdapterChoice(str(file)))


SETTINGS = """
from splitbrain.systems import System

class Store(System):
    settings = {"flush": 1, "level": ("weak", "strong"), "sync": False, "pause": 0.5, "name": ""}

    def prepare(self):
        self.environment = {"LEVEL": self.settings["level"]}
        return {"seen": dict(self.settings)}
"""


def test_settings_have_the_type_of_their_default_and_are_known_when_the_build_is_prepared(tmp_path: Path) -> None:
    file = tmp_path / "my_store.py"
    file.write_text(SETTINGS)
    options = ("flush=2", "level=strong", "sync=true", "name=a=b")
    adapter = prepare_adapter(str(file), "", {"cluster": "local", "seed": 3}, print, options)
    expected = {"flush": 2, "level": "strong", "sync": True, "pause": 0.5, "name": "a=b"}
    assert adapter.metadata == {"settings": expected}
    assert adapter.choice.settings["seen"] == {**expected, "cluster": "local", "seed": 3}
    assert adapter.capabilities.environment == {"LEVEL": "strong"}, "what it prepares decides how nodes start"


@pytest.mark.parametrize(
    "option, says",
    [
        ("flsh=2", r"has no setting 'flsh'; it has flush=1, level=weak\|strong, sync=False, pause=0.5, name="),
        ("level=medium", "level must be one of weak, strong"),
        ("flush=1.5", "flush must be a whole number, such as 1"),
        ("sync=perhaps", "sync must be true or false"),
    ],
)
def test_a_setting_that_the_adapter_does_not_know_is_refused(tmp_path: Path, option: str, says: str) -> None:
    file = tmp_path / "my_store.py"
    file.write_text(SETTINGS)
    with pytest.raises(UsageError, match=says):
        prepare_adapter(str(file), "", {"cluster": "local"}, print, (option,))


@pytest.mark.parametrize("options, expected", [((), 7), (("node_count=9",), 9)])
def test_a_declared_setting_is_not_replaced_by_the_number_of_nodes(tmp_path: Path, options, expected) -> None:
    file = tmp_path / "my_store.py"
    file.write_text(SETTINGS.replace('"pause"', '"node_count": 7, "pause"'))
    adapter = prepare_adapter(str(file), "", {"cluster": "local", "seed": 3, "node_count": 3}, print, options)
    assert adapter.choice.settings["node_count"] == expected


def test_where_a_thread_hangs_is_told_by_file_line_and_function(tmp_path: Path) -> None:
    file, inside, go = tmp_path / "größe \N{SNOWMAN}.py", threading.Event(), threading.Event()
    file.write_text("def hangs(inside, go):\n    return inside.set(), go.wait()\n")
    thread = threading.Thread(target=runpy.run_path(str(file))["hangs"], args=(inside, go))
    thread.start()
    inside.wait()
    found = locate_thread(thread.ident or 0, file)
    go.set()
    thread.join()
    assert found == f"{file.name}:2, in hangs"
    assert locate_thread(thread.ident or 0, file) == ""


BUSY = """
import gc, pathlib, random, threading, time
from splitbrain.harness.adapters.loader import where_now

class Connection:
    def __init__(self): self.cycle = self
    def __del__(self): time.sleep(0.0005)  # as sockets do that are closed: other threads run on meanwhile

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
    where_now(thread.ident, pathlib.Path())
print("alive", flush=True)
"""


def test_a_thread_that_runs_on_while_it_is_looked_at_crashes_nothing() -> None:
    done = subprocess.run([sys.executable, "-c", BUSY], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, "alive\n"), done.stderr


def test_an_adapter_keeps_names_of_its_own_that_mean_something_only_with_a_repository(tmp_path: Path) -> None:
    """Adapters are older than these names."""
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
    adapter = prepare_adapter(str(file), "", {"cluster": "local", "seed": 1}, print)
    assert adapter.choice.settings["program"] == "/srv/store/server"
    assert adapter.capabilities.make == ()
