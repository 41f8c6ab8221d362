"""Checks out a revision in a clone of Splitbrain's own, which borrows the objects of the user's clone.

What the user's clone lacks is fetched from its remotes into our clone: files that a partial clone has left out, those
in Git LFS, and submodules. If that fails, a revision may do without what the user's working tree does without.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

from splitbrain.harness.adapters.preparation.build_environment import GIT_HOOK_VARIABLES
from splitbrain.harness.adapters.preparation.git.build_cache import remove_folder
from splitbrain.harness.adapters.preparation.git.repository import Repository, run_git_in
from splitbrain.harness.cluster import ClusterError

REMOTE_SETTINGS = r"^remote\..*\.(url|promisor|partialclonefilter)$"
# These may hold credentials. So git gets them in its environment, and they are not saved in the cache.
ACCESS_SETTINGS = r"^(http|credential|url|protocol|filter)\.|^core\.sshcommand$|^lfs\.(url$|fetch|.*\.access$)"
FILTER_COMMAND = re.compile(r"filter\.(?!lfs\.).+\.(clean|smudge|process)")
LFS_POINTER_START = b"version https://git-lfs.github.com/spec/"
SUBMODULE_MODE = "160000"


class BorrowingClone:
    def __init__(self, repository: Repository, folder: Path) -> None:
        """Creates the clone, or brings its tags and remotes up to date."""
        self._source = Repository(repository.find_path("--show-toplevel"), repository.project_name)
        self._folder = folder
        # `_copy_refs` writes a file of this format.
        self._variables = {"GIT_DEFAULT_REF_FORMAT": "files", **self._pass_access_settings()}
        folder.mkdir(parents=True, exist_ok=True)
        object_format = repository.run_git("rev-parse", "--show-object-format").stdout.strip()
        self.run_git("init", "--quiet", "--template=", f"--object-format={object_format}")
        self._git_folder = Repository(folder, repository.project_name).find_path("--git-dir")
        self._borrow_objects()
        self._copy_refs()
        self._copy_remotes()
        self._copy_attributes()

    def run_git(self, *words: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        return run_git_in(self._folder, words, self._variables, check=check)

    def check_out(self, commit: str, print_message: Callable[[str], None]) -> None:
        """Rewrites only the files that differ, and removes all others that git does not ignore."""
        self.run_git("checkout", "--quiet", "--force", "--no-recurse-submodules", "--detach", commit)
        self.run_git("clean", "--quiet", "-ffd")
        self._pull_lfs_files(print_message)
        for path, submodule_commit in self._list_submodules().items():
            self.run_git("submodule", "--quiet", "init", "--", path)
            users_copy = Repository(self._source.folder / path, self._source.project_name)
            if _has_commit(users_copy, submodule_commit):
                BorrowingClone(users_copy, self._folder / path).check_out(submodule_commit, print_message)
                continue
            print_message(f"fetching the submodule {path} of revision {commit[:12]}")
            self.run_git("submodule", "--quiet", "sync", "--recursive", "--", path)
            self._fetch_submodule(path, print_message)

    def _fetch_submodule(self, path: str, print_message: Callable[[str], None]) -> None:
        try:
            self.run_git("submodule", "--quiet", "update", "--init", "--recursive", "--force", "--checkout", "--", path)
        except ClusterError:
            entry = self._source.run_git_for_paths("ls-files", "--stage", "--", f":(literal){path}").stdout
            if not entry.startswith(SUBMODULE_MODE) or (self._source.folder / path / ".git").exists():
                raise
            print_message(f"the submodule {path} cannot be fetched; it stays empty, as in your clone")
            remove_folder(self._folder / path)
            (self._folder / path).mkdir()

    def _pull_lfs_files(self, print_message: Callable[[str], None]) -> None:
        """The user may have told git not to fetch them during a checkout."""
        paths = self.run_git("ls-files", "-z", "--", ":(attr:filter=lfs)").stdout.split("\0")
        pointers = [path for path in paths if _is_lfs_pointer(self._folder / path)]
        if not pointers:
            return
        try:
            self.run_git("lfs", "pull")
        except ClusterError:
            missing = [path for path in pointers if _is_lfs_pointer(self._folder / path)]
            if not all(_is_lfs_pointer(self._source.folder / path) for path in missing):
                raise
            print_message("some files cannot be fetched from Git LFS; they stay pointers, as in your clone")

    def _pass_access_settings(self) -> dict[str, str]:
        count = int(os.environ.get("GIT_CONFIG_COUNT") or 0)
        variables: dict[str, str] = {}
        for key, value in self._read_source_settings(ACCESS_SETTINGS):
            setting = self._wrap_filter(key, value) if value and FILTER_COMMAND.fullmatch(key) else value
            variables |= {f"GIT_CONFIG_KEY_{count}": key, f"GIT_CONFIG_VALUE_{count}": setting}
            count += 1
        return variables | {"GIT_CONFIG_COUNT": str(count)}

    def _wrap_filter(self, key: str, command: str) -> str:
        """Makes a filter run in the user's clone, where it has its scripts and keys, as those of git-crypt."""
        folder = shlex.quote(str(self._source.folder))
        if not key.endswith(".process"):  # In the others, git expands %f.
            folder = folder.replace("%", "%%")
        return f"cd {folder} || exit; unset {' '.join(sorted(GIT_HOOK_VARIABLES))}; {command}"

    def _copy_attributes(self) -> None:
        attributes = self._source.find_path("--git-path", "info/attributes")
        (self._git_folder / "info").mkdir(exist_ok=True)
        (self._git_folder / "info/attributes").write_bytes(attributes.read_bytes() if attributes.exists() else b"")

    def _read_source_settings(self, pattern: str) -> list[tuple[str, str]]:
        words = ("config", "--local", "--includes", "-z", "--get-regexp", pattern)
        return _parse_settings(self._source.run_git_for_paths(*words, check=False).stdout)

    def _borrow_objects(self) -> None:
        # `git clone --shared` would copy the objects of a shallow clone, and refuse a clone of another owner.
        objects = self._source.find_path("--git-path", "objects")
        (self._git_folder / "objects/info/alternates").write_bytes(os.fsencode(f"{objects}\n"))
        shallow_commits = self._source.find_path("--git-path", "shallow")
        (self._git_folder / "shallow").unlink(missing_ok=True)
        if shallow_commits.exists():
            shutil.copyfile(shallow_commits, self._git_folder / "shallow")

    def _copy_refs(self) -> None:
        """Builds take their version from `git describe`."""
        words = ("for-each-ref", "--format=%(objectname) %(refname)", "refs/tags", "refs/remotes")
        (self._git_folder / "packed-refs").write_bytes(os.fsencode(self._source.run_git_for_paths(*words).stdout))

    def _copy_remotes(self) -> None:
        settings = dict(reversed(self._read_source_settings(REMOTE_SETTINGS)))  # Git fetches from a remote's first URL.
        urls = [key for key in settings if key.endswith(".url")]
        for key in urls:
            if settings[key].startswith("."):
                settings[key] = os.path.normpath(self._source.folder / settings[key])
        # Git LFS and the relative URLs of submodules need an origin.
        settings.setdefault("remote.origin.url", settings[urls[-1]] if urls else str(self._source.folder))
        for key, value in settings.items():
            self.run_git("config", key, value)
        (self._git_folder / "config").chmod(0o600)  # A URL may hold a token.

    def _list_submodules(self) -> dict[str, str]:
        """Returns the commit of each submodule by its path."""
        if not (self._folder / ".gitmodules").exists():
            return {}
        settings = dict(_parse_settings(self.run_git("config", "--file", ".gitmodules", "-z", "--list").stdout))
        paths = {
            path
            for key, path in settings.items()
            if key.endswith(".path") and settings.get(f"{key.removesuffix('.path')}.update") != "none"
        }
        entries = (line.partition("\t") for line in self.run_git("ls-files", "--stage", "-z").stdout.split("\0"))
        return {path: info.split()[1] for info, _, path in entries if path in paths and info.startswith(SUBMODULE_MODE)}


def _parse_settings(output: str) -> list[tuple[str, str]]:
    entries = (entry.partition("\n") for entry in output.split("\0") if entry)
    return [(key, value if has_value else "true") for key, has_value, value in entries]


def _is_lfs_pointer(file: Path) -> bool:
    if not file.is_file():
        return False
    with file.open("rb") as stream:
        return stream.read(len(LFS_POINTER_START)) == LFS_POINTER_START


def _has_commit(submodule: Repository, commit: str) -> bool:
    if not (submodule.folder / ".git").exists():
        return False
    return not submodule.run_git("cat-file", "-e", f"{commit}^{{commit}}", check=False).returncode
