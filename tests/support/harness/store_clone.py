"""A tiny store in a git clone, whose build copies the file `name` to `program`."""

from __future__ import annotations

import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.adapters.preparation.git_builds import BuiltSources, Repository, build_store_from_source

MAKE = ["sh", "-c", "echo made >> times; cat name > program"]


def run_git(folder: Path, *arguments: str) -> str:
    identity = ["-c", "user.name=Tester", "-c", "user.email=tester@example.invalid", "-c", "commit.gpgsign=false"]
    process = subprocess.run(
        ["git", "-C", str(folder), *identity, *arguments], capture_output=True, text=True, check=True
    )
    return process.stdout.strip()


def commit_change(folder: Path, name: str) -> str:
    (folder / "name").write_text(name)
    run_git(folder, "add", "-A")
    run_git(folder, "commit", "-q", "-m", name)
    return run_git(folder, "rev-parse", "HEAD")


def create_store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *init_options: str) -> Repository:
    """Returns the sources, in a subfolder of the clone. The cache and git's configuration are the test's own."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", str(tmp_path / "gitconfig"))
    (tmp_path / "gitconfig").write_text('[protocol "file"]\nallow = always\n')
    folder = tmp_path / "clone" / "store"
    folder.mkdir(parents=True)
    run_git(folder.parent, "init", "-q", *init_options)
    (folder.parent / ".gitignore").write_text("program\ntimes\nbuild/\ntarget/\nCargo.lock\n")
    commit_change(folder, "first")
    return Repository(folder, "the store")


def ignore_message(_message: str) -> None:
    pass


def build(store: Repository, revision: str = "HEAD", make: Sequence[str] = MAKE, **options: Any) -> BuiltSources:
    """Without a revision, builds the working tree."""
    return build_store_from_source(store, revision and f"git:{revision}", make, ignore_message, **options)


def read_program(built: BuiltSources) -> str:
    return (built.folder / "program").read_text()
