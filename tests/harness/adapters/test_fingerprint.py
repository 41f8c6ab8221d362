"""A campaign knows the store by the files that its nodes are started with."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from splitbrain.harness.adapters.catalog import compute_store_digest, find_adapter
from splitbrain.harness.adapters.node_programs import find_node_programs

ADAPTER = """
from pathlib import Path
from splitbrain.systems import System

class Shop(System):
    def command(self, node, nodes):
        (node.data / "shop.conf").write_text(str(node.data))
        return {words}
"""


def shop(folder: Path, words: str) -> str:
    (folder / "shop.py").write_text(ADAPTER.replace("{words}", words))
    return str(folder / "shop.py")


@pytest.mark.parametrize(
    "words",
    [
        '["python3", Path(__file__).with_name("server.txt"), node.data / "shop.conf", nodes[2].address]',
        '["sh", "-c", f"exec {Path(__file__).parent}/server.txt --data={node.data}"]',
        '["java", f"-cp={Path(__file__).parent}/server.txt:/nothing"]',
    ],
)
def test_another_program_makes_another_digest(words: str, tmp_path: Path) -> None:
    text, server = shop(tmp_path, words), tmp_path / "server.txt"
    server.write_text("1")
    assert str(server) in find_node_programs(find_adapter(text), 8000)
    first = compute_store_digest(text, "current", "local", print)
    assert compute_store_digest(text, "current", "local", print) == first
    server.write_text("2")
    assert compute_store_digest(text, "current", "local", print) != first


def test_an_adapter_that_needs_a_cluster_for_its_command_names_no_program(tmp_path: Path) -> None:
    assert find_node_programs(find_adapter(shop(tmp_path, "1 / 0")), 8000) == []


def test_a_change_of_any_source_makes_another_digest_and_a_log_beside_them_none(tmp_path: Path) -> None:
    text = shop(tmp_path, '["python3", Path(__file__).with_name("server.py")]')
    (tmp_path / "shop.py").write_text((tmp_path / "shop.py").read_text() + '\n    repository = "."\n')
    (tmp_path / "server.py").write_text("import part")
    (tmp_path / "part.py").write_text("1")
    identity = ("-c", "user.name=Tester", "-c", "user.email=tester@example.invalid", "-c", "commit.gpgsign=false")
    for words in (["init", "-q"], ["add", "-A"], [*identity, "commit", "-q", "-m", "first"]):
        subprocess.run(["git", "-C", str(tmp_path), *words], check=True)
    first = compute_store_digest(text, "current", "local", print)
    (tmp_path / "campaign.log").write_text("of this very campaign")
    assert compute_store_digest(text, "current", "local", print) == first
    (tmp_path / "part.py").write_text("2")
    assert compute_store_digest(text, "current", "local", print) != first
