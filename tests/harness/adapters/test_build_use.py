"""Tests that a build is refused unless it can change what the nodes run."""

import pytest

from splitbrain.harness.adapters.catalog import find_and_set_up_adapter
from splitbrain.harness.util.errors import UsageError
from tests.support.harness.store_clone import create_store

ADAPTER = """
import urllib.request
from splitbrain.systems import System

class Store(System):
    def command(self, node, nodes): return ["store", urllib.request.build_opener]
    {}
"""


def set_up(folder, method, build="v2"):
    (folder / "store.py").write_text(ADAPTER.format(method))
    return find_and_set_up_adapter(str(folder / "store.py"), build, {"cluster": "local", "seed": 1}, print)


@pytest.mark.parametrize("method", ["", "def version(self): return [self.build]", "def unused(self): self.build"])
def test_build_that_starts_no_node_is_refused(tmp_path, method):
    with pytest.raises(UsageError, match="has no build 'v2'"):
        set_up(tmp_path, method)


def test_revision_is_refused_if_only_its_version_is_asked(tmp_path, monkeypatch):
    store = create_store(tmp_path, monkeypatch)
    method = f"repository = {str(store.folder)!r}\n    def version(self): return [self.source]"
    with pytest.raises(UsageError, match=r"never reads self\.source"):
        set_up(tmp_path, method, "git:HEAD")


@pytest.mark.parametrize(
    "method",
    [
        "def command(self, node, nodes): return [getattr(self, 'build') if node.name == 'n3' else 'store']",
        "def environment(self, node): return {'VERSION': self.build}",
        "def prepare(self): return {'program': self.build}",
    ],
)
def test_build_that_is_read_is_accepted(tmp_path, method):
    assert set_up(tmp_path, method).choice.build == "v2"
