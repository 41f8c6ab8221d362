"""Tests the `bisect` command, also on a real store in a repository of its own."""

import json

import pytest

from tests.support.harness.scripted_bisection import create_repository, run_git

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
