"""A campaign's digest of a store covers the files that start its nodes."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from splitbrain.harness.adapters.catalog import find_and_set_up_adapter, inspect_code_under_test
from splitbrain.harness.adapters.preparation.command_files import find_files_in_start_commands

ADAPTER = """
from pathlib import Path
from splitbrain.systems import System

class Shop(System):
    def command(self, node, nodes):
        (node.data / "shop.conf").write_text(str(node.data))
        return {argv}
"""


def write_adapter(folder: Path, argv: str) -> str:
    (folder / "shop.py").write_text(ADAPTER.replace("{argv}", argv))
    return str(folder / "shop.py")


def find_files(system):
    adapter = find_and_set_up_adapter(system, "", {"cluster": "local"}, print)
    return find_files_in_start_commands(adapter.choice, adapter.capabilities)


@pytest.mark.thorough
@pytest.mark.parametrize(
    "argv",
    [
        '["python3", Path(__file__).with_name("server.txt"), node.data / "shop.conf", nodes[2].address]',
        '["sh", "-c", f"exec {Path(__file__).parent}/server.txt --data={node.data}"]',
        '["java", f"-cp={Path(__file__).parent}/server.txt:/nothing"]',
    ],
)
def test_the_digest_changes_when_a_file_in_the_command_line_changes(argv: str, tmp_path: Path) -> None:
    system, server = write_adapter(tmp_path, argv), tmp_path / "server.txt"
    server.write_text("1")
    assert str(server) in find_files(system)
    first = inspect_code_under_test(system, "current", "local", print).digest
    assert inspect_code_under_test(system, "current", "local", print).digest == first
    server.write_text("2")
    assert inspect_code_under_test(system, "current", "local", print).digest != first


def test_no_programs_are_found_if_command_fails_without_a_cluster(tmp_path: Path) -> None:
    assert find_files(write_adapter(tmp_path, "1 / 0")) == []


def test_the_digest_changes_with_tracked_sources_but_not_with_an_untracked_log(tmp_path: Path) -> None:
    system = write_adapter(tmp_path, '["python3", Path(__file__).with_name("server.py")]')
    (tmp_path / "shop.py").write_text((tmp_path / "shop.py").read_text() + '\n    repository = "."\n')
    (tmp_path / "server.py").write_text("import part")
    (tmp_path / "part.py").write_text("1")
    identity = ("-c", "user.name=Tester", "-c", "user.email=tester@example.invalid", "-c", "commit.gpgsign=false")
    for argv in (["init", "-q"], ["add", "-A"], [*identity, "commit", "-q", "-m", "first"]):
        subprocess.run(["git", "-C", str(tmp_path), *argv], check=True)
    first = inspect_code_under_test(system, "current", "local", print).digest
    (tmp_path / "campaign.log").write_text("the campaign's own log")
    assert inspect_code_under_test(system, "current", "local", print).digest == first
    (tmp_path / "part.py").write_text("2")
    assert inspect_code_under_test(system, "current", "local", print).digest != first
