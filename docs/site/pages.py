"""Turns the repository's Markdown into the generator's input.

Pages keep their paths, so the links between them need no change. A link to a source file or to a folder gets a page
that shows it, and pictures and reports are copied.
"""

import posixpath
import re
import shutil
import subprocess
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Any

from pygments.lexers import find_lexer_class_for_filename

EXCLUDED_FOLDERS = ("results/", "tests/")  # Markdown there is the output of a run, or the licence of test data.
COPIED_SUFFIXES = (".png", ".svg", ".html")
CODE_BLOCK_OR_LINK = re.compile(r"^```.*?^```$|\]\((?!https?:)(?P<path>[^)\s#]+)(?=[)#])", re.MULTILINE | re.DOTALL)
CODE_BLOCK_OR_LINE = re.compile(r"^```.*?^```$|^[^\n]+", re.MULTILINE | re.DOTALL)
CODE_SPAN = re.compile(r"`[^`]+`")
NOT_SEARCHED = "---\nsearch:\n  exclude: true\n---\n"


class SiteError(Exception):
    """The site cannot be built, for example because a link is broken."""


def read_pages(root: Path) -> dict[str, str]:
    return {
        path: (root / path).read_text(encoding="utf-8")
        for path in _list_files(root)
        if path.endswith(".md") and not path.startswith(EXCLUDED_FOLDERS)
    }


def _list_files(root: Path) -> list[str]:
    if not (root / ".git").exists():
        raise SiteError(f"the site is built from a git clone, and {root} is not one")
    command = ["git", "-C", str(root), "ls-files", "--cached", "--others", "--exclude-standard"]
    listing = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    return [path for path in sorted(set(listing.splitlines())) if (root / path).is_file()]


def link_page_names(text: str, to_root: str) -> str:
    """Turns paths such as docs/runs.md, as docstrings and help texts have them, into links."""
    return re.sub(r"(?<![`/])\bdocs/[\w/-]+\.md", rf"[\g<0>]({to_root}\g<0>)", text)


def check_navigation(navigation: list[Any], pages: Collection[str]) -> None:
    listed = set(_list_entries(navigation))
    problems = [f"the navigation in zensical.toml lacks {page}" for page in pages if page not in listed]
    problems += [f"the navigation names {page}, which does not exist" for page in sorted(listed.difference(pages))]
    if problems:
        raise SiteError("\n".join(problems))


def _list_entries(entry: str | list[Any] | dict[str, Any]) -> Iterator[str]:
    if isinstance(entry, str):
        yield entry
        return
    for child in entry.values() if isinstance(entry, dict) else entry:
        yield from _list_entries(child)


def write_sources(root: Path, pages: dict[str, str], folder: Path) -> None:
    """Writes the pages, and all that they link to, into the folder."""
    writer = _SourceWriter(root, pages, folder)
    for path, text in pages.items():
        writer.write_page(path, text)
    if writer.broken_links:
        raise SiteError("\n".join(writer.broken_links))


class _SourceWriter:
    def __init__(self, root: Path, pages: Collection[str], folder: Path) -> None:
        self._root = root
        self._pages = pages
        self._folder = folder
        self._files = _list_files(root)
        self.broken_links: list[str] = []

    def write_page(self, page: str, text: str) -> None:
        parent = posixpath.dirname(page) or "."

        def rewrite_link(match: re.Match[str]) -> str:
            if match["path"] is None:
                return match[0]
            target = self._add_target(posixpath.normpath(posixpath.join(parent, match["path"])))
            if target is None:
                self.broken_links.append(f"{page} links to {match['path']}, which is not in the repository")
                return match[0]
            return f"]({posixpath.relpath(target, parent)}"

        text = CODE_BLOCK_OR_LINE.sub(_convert_github_markdown, CODE_BLOCK_OR_LINK.sub(rewrite_link, text))
        self._prepare_path(page).write_text(text, encoding="utf-8")

    def _add_target(self, path: str) -> str | None:
        """Returns the path at which the site shows a file or folder of the repository, or None if there is none."""
        for page in (path, f"{path}/README.md"):
            if page in self._pages:
                return page
        if path in self._files and path.endswith(COPIED_SUFFIXES):
            shutil.copyfile(self._root / path, self._prepare_path(path))
            return path
        page = "source/" + re.sub(r"(^|/)\.", r"\1", path) + ".md"  # The generator skips hidden files.
        heading = f"{NOT_SEARCHED}# `{path}`\n\n"
        if path in self._files:
            self._prepare_path(page).write_text(heading + _format_source(self._root / path), encoding="utf-8")
        elif files := [file for file in self._files if file.startswith(f"{path}/")]:
            to_root = "../" * page.count("/")
            self.write_page(page, heading + "".join(f"- [`{file}`]({to_root}{file})\n" for file in files))
        else:
            return None
        return page

    def _prepare_path(self, path: str) -> Path:
        file = self._folder / path
        file.parent.mkdir(parents=True, exist_ok=True)
        return file


def _format_source(file: Path) -> str:
    try:
        text = file.read_text(encoding="utf-8")
    except UnicodeDecodeError:
        return "This is a binary file.\n"
    lexer = find_lexer_class_for_filename(file.name)
    return f"``````{lexer.aliases[0] if lexer else 'text'}\n{text}\n``````\n"


def _convert_github_markdown(line: re.Match[str]) -> str:
    """Python-Markdown takes pipes in a table's code unescaped, and needs four spaces before a nested list."""
    if line[0].startswith("|"):
        return CODE_SPAN.sub(lambda code: code[0].replace("\\|", "|"), line[0])
    return re.sub(r"^ {2,3}- ", "    - ", line[0])
