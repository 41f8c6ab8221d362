"""Tests nights whose build does not compile or does not start, with a real store and its repository."""

import json
import shutil
from pathlib import Path

import pytest

from tests.support.harness import failing_store
from tests.support.harness.scripted_bisection import commit_all, create_repository

pytestmark = pytest.mark.slow

ADAPTER = """
import sys
from splitbrain.systems import System

class Store(System):
    repository = "store"
    make = [sys.executable, "-c", "compile(open('server.py').read(), 'server.py', 'exec')"]
    workloads = ("read-write",)
    time_scale = 0.2

    def command(self, node, _nodes):
        return [sys.executable, "-I", "-S", self.source / "server.py", node.host, node.port, ""]

    def read(self, node, key):
        return self._ask(node, "select value from kv where key = ?", key)[0]

    def write(self, node, key, value):
        self._ask(node, "replace into kv values (?, ?)", key, value)

    def _ask(self, node, statement, *arguments):
        from splitbrain.systems import http_request
        return http_request(node, "POST", "/", [statement, arguments]).json
"""
CAMPAIGN = """
name = "nightly"
[[matrix]]
systems = ["adapter.py"]
faults = ["none"]
seeds = "fresh {count}"
skip_adapter_check = true
nodes = 1
rate = 50
time = 10
"""


@pytest.mark.parametrize(
    "line, title, error",
    [
        ("def (", "does not compile", "SyntaxError"),
        pytest.param("import nothing_like_it", "does not start", "nothing_like_it", marks=pytest.mark.thorough),
    ],
)
def test_night_ends_early_with_the_error_and_the_commits(tmp_path, splitbrain, line, title, error):
    def play(count):
        (tmp_path / "nightly.toml").write_text(CAMPAIGN.format(count=count))
        result = splitbrain("campaign", "nightly.toml", "--jobs=1", "--json", cwd=tmp_path)
        return result.returncode, json.loads(result.stdout)

    (tmp_path / "adapter.py").write_text(ADAPTER)
    create_repository(tmp_path / "store", ["first"])
    server = Path(shutil.copy(failing_store.__file__, tmp_path / "store/server.py"))
    commit_all(server.parent, "Add the server")
    assert play(1)[1]["broken_builds"] == []
    server.write_text(f"{line}\n{server.read_text()}")
    commit_all(server.parent, "Break <it>")
    status, night = play(40)
    assert (status == 2) == (title == "does not compile")
    assert status
    assert len(night["runs"]) <= 3
    page = Path(night["campaign"], "index.html").read_text().partition("</style>")[2].partition("</section>")[0]
    for text in (title, error, "Break &lt;it&gt;", "1 commit earlier"):
        assert text in page
