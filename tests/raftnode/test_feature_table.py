"""Checks the feature table in docs/raft.md: its modules exist, and its `-k` keywords match tests."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

HERE = Path(__file__).parent
ROOT = HERE.parents[1]
FEATURE_ROWS = (
    (ROOT / "docs/raft.md").read_text(encoding="utf-8").split("| feature |")[1].split("\n\n")[0].splitlines()[2:]
)


def collect_test_names() -> str:
    """Returns the names of all scenarios and test functions in this directory, as one text."""
    names = [path.stem for path in (HERE / "scenarios").rglob("*.txt")]
    for path in HERE.glob("test_*.py"):
        names += re.findall(r"^def test_\w+", path.read_text("utf-8"), re.MULTILINE)
    return " ".join(names)


TEST_NAMES = collect_test_names()


@pytest.mark.parametrize("row", FEATURE_ROWS, ids=lambda row: row.split("|")[1].strip())
def test_feature_names_existing_modules_a_source_and_existing_tests(row: str) -> None:
    _, _, modules, source, tests, _ = row.split("|")
    assert all((ROOT / "raftnode" / f"{name}.py").exists() for name in re.findall(r"`(.+?)`", modules))
    assert re.fullmatch(r" (-|\d+(\.\d+)*) ", source)
    keywords = re.findall(r"`(.+?)`", tests)
    assert keywords
    assert [name for name in keywords if name not in TEST_NAMES] == []
