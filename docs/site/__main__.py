"""Builds the manual as a site that opens without a server or a network: `python -m docs.site [FOLDER]`.

Zensical renders the pages and checks the links between them. `zensical.toml` has its settings and the navigation.
"""

import json
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

from docs.site.command_reference import COMMANDS_PAGE, format_commands
from docs.site.pages import SiteError, check_navigation, read_pages, write_sources
from docs.site.python_reference import PYTHON_PAGE, format_module_index, format_module_pages

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
SETTINGS = HERE / "zensical.toml"
# The cycle collector would scan the parsed source of the whole package again and again.
ZENSICAL = "import gc, runpy; gc.disable(); runpy.run_module('zensical', run_name='__main__')"
ANSI_COLOR = re.compile(r"\x1b\[[\d;]*m")


def build_manual(out: Path) -> None:
    pages = read_pages(ROOT) | format_module_pages()
    pages[COMMANDS_PAGE] += format_commands()
    pages[PYTHON_PAGE] += format_module_index()
    settings = SETTINGS.read_text()
    check_navigation(tomllib.loads(settings)["project"]["nav"], pages)
    render_site(pages, settings, out)
    # The sample's report links to the files beside it.
    shutil.copytree(ROOT / "results/sample", out / "results/sample", dirs_exist_ok=True)


def render_site(pages: dict[str, str], settings: str, out: Path) -> None:
    """Renders the pages, which are given by their paths in the repository. Raises `SiteError` for a broken link."""
    with tempfile.TemporaryDirectory() as temporary:
        project = Path(temporary)
        write_sources(ROOT, pages, project / "docs")
        shutil.copy(HERE / "site.css", project / "docs")
        (project / SETTINGS.name).write_text(settings)
        command = [sys.executable, "-c", ZENSICAL, "build", "--strict", "--config-file", str(project / SETTINGS.name)]
        result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
        if result.returncode != 0:
            raise SiteError(ANSI_COLOR.sub("", result.stdout + result.stderr))
        _embed_search_worker(project / "site")
        shutil.copytree(project / "site", out, dirs_exist_ok=True)


def _embed_search_worker(site: Path) -> None:
    """Makes search work from disk. Zensical loads a script for that from another host, unless one has this name."""
    (worker,) = site.glob("assets/javascripts/workers/search.*.js")
    source = json.dumps(worker.read_text(encoding="utf-8"))
    wrapper = (HERE / "search_worker.js").read_text()
    (site / "iframe-worker.js").write_text(f"const SEARCH_WORKER_SOURCE = {source};\n{wrapper}")


if __name__ == "__main__":
    folder = Path(sys.argv[1] if sys.argv[1:] else "build/site")
    try:
        build_manual(folder)
    except SiteError as error:
        sys.exit(str(error))
    print(folder / "index.html")
