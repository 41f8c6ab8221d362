"""Finds Splitbrain's own sources, which include the built-in store, and their revision."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Any

from splitbrain.harness.adapters.preparation.git.repository import Repository

PROJECT_ROOT = Path(__file__).resolve().parents[3]
# For `--build git:REV`, these folders are extracted from the revision: the node's code and its pinned libraries.
NODE_FOLDERS = ("raftnode", "requirements")


def open_project_repository() -> Repository:
    """Returns Splitbrain's own git repository.

    Its top level must be Splitbrain's own folder. If Splitbrain is installed inside a user's project, git would
    otherwise find that project's repository in a parent folder.
    """
    advice = "for the built-in store, use ./splitbrain in a clone; for your own store, add --system"
    return Repository(PROJECT_ROOT, "Splitbrain", must_be_top_level=True, advice=advice)


def read_git_revision_and_dirty_flag() -> dict[str, Any]:
    """Returns the git `revision` of Splitbrain's sources, and whether they have uncommitted changes (`dirty`).

    Both values are None if the sources are not a git clone, or git is not installed.
    """
    if shutil.which("git") is None or open_project_repository().explain_missing_clone():
        return {"revision": None, "dirty": None}
    state = open_project_repository().describe_working_tree(NODE_FOLDERS)
    return {"revision": state.get("revision"), "dirty": state.get("dirty")}
