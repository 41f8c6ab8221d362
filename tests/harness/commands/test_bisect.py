"""Tests the `bisect` command, also on a real store in a repository of its own."""

import json
import shlex
import subprocess
import sys

import pytest
import typer
from msgspec.structs import replace

from splitbrain.harness.campaigns.bisection.result import summarize_search
from splitbrain.harness.commands import bisect as command
from splitbrain.harness.commands.declarations.bisect import BisectArgs
from splitbrain.harness.util.text import format_count
from splitbrain.harness.util.units import SECOND
from tests.support.harness.scripted_bisection import create_repository, run_git
from tests.support.harness.scripted_search import bisect, fail_from

SERVER = """
import json, sys, time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

data = {}

class Handler(BaseHTTPRequestHandler):
    def reply(self, value):
        time.sleep(DELAY)
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(value).encode())

    def do_GET(self):
        self.reply(data.get(self.path, {}))

    def do_PUT(self):
        value = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if not (FORGETS and self.path in data):
            data[self.path] = value
        self.reply(None)

host, port = sys.argv[1].split(":")
ThreadingHTTPServer((host, int(port)), Handler).serve_forever()
"""
ADAPTER = """
import sys
from splitbrain.systems import System, http_request

class Store(System):
    port = 8000
    repository = "store"
    make = [sys.executable, "-c", "compile(open('store.py').read(), '', 'exec')"]

    def command(self, node, nodes):
        return [sys.executable, self.source / "store.py", node.address]

    def read(self, node, key):
        return http_request(node, "GET", f"/{key}").json.get("value")

    def write(self, node, key, value):
        http_request(node, "PUT", f"/{key}", {"value": value})
"""
RANGE = ("bisect", "--good", "HEAD~4", "--bad", "HEAD")


@pytest.mark.parametrize(
    "options, message",
    [
        ((), "give either --run"),
        (("--run", "latest", "--limit", "p50=10%"), "give either --run"),
        (("--run", "latest", "--nodes", "3", "--time", "20"), "cannot take --nodes and --time"),
        (("--limit", "p50=10%", "--jobs", "2"), "cannot take --jobs"),
        (("--limit", "p51=10%"), "p50"),
    ],
)
def test_conflicting_options_are_usage_errors(splitbrain, options, message):
    result = splitbrain(*RANGE, *options)
    assert result.returncode == 2
    assert message in result.stderr


@pytest.mark.parametrize(
    "broken, answer, status",
    [((), {}, 0), (("11",), {}, 3), ((), {"renamed_from": "exit"}, 3), ((), {"has_own_signature": False}, 3)],
    ids=["found", "one of two", "perhaps renamed", "only in another form"],
)
def test_status_is_0_only_if_the_commit_is_found(monkeypatch, broken, answer, status):
    search = bisect(fail_from(12), broken)
    conclusion = search.conclude()
    monkeypatch.setattr(search, "conclude", lambda: replace(conclusion, answer=replace(conclusion.answer, **answer)))
    monkeypatch.setattr(command, "_bisect_failure", lambda *_: summarize_search(search))
    monkeypatch.setattr(command, "list_options_given_on_command_line", lambda _: ())
    with pytest.raises(typer.Exit) as exit_info:
        command.find_first_bad_commit(BisectArgs(None, "good", "bad", run="latest"))
    assert exit_info.value.exit_code == status


@pytest.mark.thorough
@pytest.mark.parametrize("is_slowdown", [False, True], ids=["failure", "slowdown"])
def test_commit_of_a_real_store_is_found(splitbrain, tmp_path, monkeypatch, is_slowdown):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    good = SERVER.replace("DELAY", "0").replace("FORGETS", "False")
    bad = good.replace("sleep(0)", "sleep(0.2)") if is_slowdown else good.replace("(False and", "(True and")
    commits = create_repository(tmp_path / "store", [good, "def (", f"{good}#", bad, f"{bad}#"])
    (tmp_path / "adapter.py").write_text(ADAPTER)
    store = ("--system", str(tmp_path / "adapter.py"), "--nodes", "1", "--concurrency", "2", "--skip-adapter-check")
    out = ("--out", str(tmp_path / "results"))
    if is_slowdown:
        subject = ("--limit", "p50=100%", *store)
    else:
        failed = splitbrain(
            "run", *store, *out, "--faults", "none", "--time", "10", "--rate", "50", "--skip-experiments"
        )
        assert failed.returncode == 1, failed.stderr
        subject = ("--run", "latest-violation", "--jobs", "2")
    result = splitbrain(*RANGE, *subject, *out, "--error", "0.1", "--json")
    assert result.returncode == 0, result.stderr
    assert [suspect["commit"] for suspect in json.loads(result.stdout)["suspects"]] == [commits[3]]
    assert not run_git(tmp_path / "store", "status", "--porcelain", "--ignored")


FILE_SERVER = """
import json, os, sys, threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

file, draft = Path(sys.argv[2], "state.json"), Path(sys.argv[2], "state.new")
data = json.loads(file.read_text()) if file.exists() else {}

def check_size():
    assert True, "the table has too many keys"

class Handler(BaseHTTPRequestHandler):
    def reply(self, value):
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(json.dumps(value).encode())

    def do_GET(self):
        self.reply(data.get(self.path, {}))

    def do_PUT(self):
        data[self.path] = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        threading.Thread(target=check_size).start()
        draft.write_text(json.dumps(data))
        os.rename(draft, file)
        self.reply(None)

host, port = sys.argv[1].split(":")
HTTPServer((host, int(port)), Handler).serve_forever()
"""
# Like a Makefile that builds a bundled library only once.
STICKY_ADAPTER = ADAPTER.replace(
    """[sys.executable, "-c", "compile(open('store.py').read(), '', 'exec')"]""",
    """["sh", "-c", "test -e built.py || { cp store.py built.py && echo '*' > .gitignore; }"]""",
).replace('"store.py", node.address', '"built.py", node.address, node.data')
LOAD = ("--nodes", "1", "--concurrency", "2", "--time", "10", "--rate", "30", "--skip-adapter-check")


@pytest.fixture
def store(tmp_path, monkeypatch):
    """The options of `run` for the store in `tmp_path`."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    (tmp_path / "adapter.py").write_text(STICKY_ADAPTER)
    return ("--system", str(tmp_path / "adapter.py"), *LOAD, "--skip-experiments", "--out", str(tmp_path / "results"))


def bisect_latest_violation(splitbrain, tmp_path, error):
    options = ("--run", "latest-violation", "--jobs", "3", "--error", error, "--out", str(tmp_path / "results"))
    result = splitbrain(*RANGE, *options, "--json")
    assert result.returncode == 0, result.stderr
    return json.loads(result.stdout)


@pytest.mark.slow
def test_commit_that_renames_the_failing_function_of_a_real_store_is_not_blamed(splitbrain, tmp_path, store):
    bad = FILE_SERVER.replace("assert True", "assert False")
    renamed = bad.replace("check_size", "verify_size")
    commits = create_repository(tmp_path / "store", [FILE_SERVER, f"{FILE_SERVER}#", bad, renamed, f"{renamed}#"])
    assert splitbrain("run", *store, "--faults", "none", "--stop-at-violation").returncode == 1
    result = bisect_latest_violation(splitbrain, tmp_path, "0.2")
    seen = result["answer"]["confirmation"]
    assert (seen["commit"], seen["parent"], seen["parent_failures"]) == (commits[2], commits[1], 0)
    counts = f"it fails in {seen['failures']} of {format_count(seen['runs'], 'extra run')}"
    assert result["sentence"].startswith(f"{commits[2][:12]} (Change 2) introduced the failure: {counts}, its parent")
    assert result["sentence"].endswith("check_size")
    assert result["command"].endswith(f"show {commits[2][:12]}")


@pytest.mark.thorough
@pytest.mark.slow
def test_commit_that_renames_the_file_of_a_crash_point_is_not_blamed(splitbrain, tmp_path, store):
    after_restart = FILE_SERVER.replace("def check_size", "is_restarted = file.exists()\n\ndef check_size")
    bad = after_restart.replace("data.get(self.path, {})", '{"value": -1} if is_restarted else data.get(self.path, {})')
    renamed = bad.replace("state.", "values.")
    commits = create_repository(tmp_path / "store", [FILE_SERVER, bad, f"{bad}#", renamed, f"{renamed}#"])
    parameters = {"order": ["n1"], "phase": "serving", "method": "kill after", "point": "rename values.json"}
    fault = {"id": "crash-1", "family": "crash", "kind": "kill", "targets": ["n1"], "parameters": parameters}
    (tmp_path / "faults.json").write_text(json.dumps([fault | {"at": 3 * SECOND, "until": 4 * SECOND}]))
    assert splitbrain("run", *store, "--schedule", str(tmp_path / "faults.json")).returncode == 1
    result = bisect_latest_violation(splitbrain, tmp_path, "0.05")
    assert [suspect["commit"] for suspect in result["suspects"]] == [commits[1]]
    assert result["answer"]["confirmation"]["reproducer"] == "fresh seeds"


NIGHT = """
name = "nightly"
time = "1h"
[[matrix]]
systems = ["adapter.py"]
faults = ["pause"]
seeds = "fresh 1"
nodes = 1
rate = 30
time = 10
skip_adapter_check = true
"""


@pytest.mark.thorough
@pytest.mark.slow
def test_sigterm_during_a_bisection_ends_a_real_night(splitbrain, tmp_path, store):
    commits = create_repository(tmp_path / "store", [FILE_SERVER, FILE_SERVER.replace("assert True", "assert False")])
    (tmp_path / "nightly.toml").write_text(NIGHT)
    command = ("campaign", str(tmp_path / "nightly.toml"), *store[-2:])
    run_git(tmp_path / "store", "checkout", "--quiet", commits[0])
    splitbrain(*command)
    run_git(tmp_path / "store", "checkout", "--quiet", commits[1])
    (tmp_path / "store/built.py").unlink()
    with subprocess.Popen([sys.executable, "-m", "splitbrain", *command], stderr=subprocess.PIPE, text=True) as night:
        assert any(line.startswith("bisecting") for line in night.stderr)
        night.terminate()
        rest = night.stderr.read()
    assert (night.returncode, "experiment 1 of" in rest) == (1, False)
    assert json.loads((tmp_path / "results/nightly/bisections.json").read_text())[0]["state"] == "unfinished"


@pytest.mark.thorough
@pytest.mark.slow
def test_shared_bisection_of_a_real_night_is_continued_by_hand_and_joins_twins(splitbrain, tmp_path, store):
    outputs = '    build_outputs = ["built.py"]\n    make = '
    (tmp_path / "adapter.py").write_text(STICKY_ADAPTER.replace("    make = ", outputs))
    start = "threading.Thread(target=check_size).start()"
    bad = FILE_SERVER.replace(start, f"{start}; {start.replace('check_size', 'check_size, args=[False]')}")
    bad = bad.replace("check_size():", 'check_size(has_rows=True):\n    assert has_rows, "a row is missing"')
    bad = bad.replace("assert True", "assert False")
    commits = create_repository(tmp_path / "store", [FILE_SERVER, FILE_SERVER, bad, bad, bad])
    (tmp_path / "nightly.toml").write_text(NIGHT)
    command = ("campaign", str(tmp_path / "nightly.toml"), "--skip-experiments", *store[-2:])
    run_git(tmp_path / "store", "checkout", "--quiet", commits[0])
    splitbrain(*command)
    run_git(tmp_path / "store", "checkout", "--quiet", commits[-1])
    (tmp_path / "store/built.py").unlink()
    with subprocess.Popen([sys.executable, "-m", "splitbrain", *command], stderr=subprocess.PIPE, text=True) as night:
        assert any(": fails in " in line for line in night.stderr)
        night.terminate()
        night.stderr.read()
    bisections = json.loads((tmp_path / "results/nightly/bisections.json").read_text())
    stored, shared = sorted(bisections, key=lambda each: each["shared_with"])
    assert (shared["shared_with"], shared["runs"]) == (stored["signature"], 0)
    result = splitbrain(*shlex.split(stored["command"])[1:], "--error", "0.2", "--jobs", "3", *store[-2:], "--json")
    assert result.returncode == 0, result.stderr
    assert f"which has had {format_count(stored['runs'], 'run')}" in result.stderr
    found = json.loads(result.stdout)
    assert ([each["commit"] for each in found["commits"]], found["answer"]["last_good"]) == ([commits[2]], commits[1])
