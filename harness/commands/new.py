"""`splitbrain new`: writes an adapter, and a small store, for a user to change."""

from __future__ import annotations

import re
import shlex
from pathlib import Path
from typing import Annotated

import typer
from rich.markup import escape

from splitbrain.harness.adapters.catalog import ADAPTERS_FOLDER
from splitbrain.harness.commands.output import console
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.program import PROGRAM

HELP = """Write an adapter for your own store, to start from.

Beside the adapter, it writes a small replicated store. So you can see a run find a stale read, before you put your own store in its place.

Examples:
  splitbrain new system my_store
  splitbrain try my_store.py
  splitbrain run --system my_store.py --nodes 3 --faults partition
"""

KINDS = ("system",)


def command(
    what: Annotated[str, typer.Argument(metavar="system", help="What to write: the adapter of a system.")],
    name: Annotated[str, typer.Argument(metavar="NAME", help="The name of the file, without .py.")],
) -> None:
    require_known_name("kind of file", what, KINDS)
    path = Path(name if name.endswith(".py") else f"{name}.py")
    if not re.fullmatch(r"[A-Za-z_]\w*", path.stem):
        must = "must have the name of a Python module (letters, digits and _)"
        raise UsageError(f"{path.name} {must}, not {path.stem!r}")
    server = path.with_name(f"{path.stem}_server.py")
    if there := next((each for each in (path, server) if each.exists()), None):
        raise UsageError(f"{there} exists already: choose another name")
    name_of_class = "".join(part.title() for part in path.stem.split("_") if part) or "MyStore"
    adapter, store = (
        (ADAPTERS_FOLDER / "skeleton" / file).read_text(encoding="utf-8") for file in ("adapter.py", "store.py")
    )
    adapter = adapter.replace('"store.py"', f'"{server.name}"').replace("MyStore", name_of_class)
    adapter = adapter.replace("splitbrain try FILE ", f"{PROGRAM} try {path.name} ")
    adapter = adapter.replace("splitbrain run --system FILE ", f"{PROGRAM} run --system {path.name} ")
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(adapter, encoding="utf-8")
        server.write_text(store, encoding="utf-8")
    except OSError as error:
        raise UsageError(f"{path} cannot be written: {error.strerror}") from error
    screen = console()
    screen.print(escape(f"{path} is the adapter: it starts the nodes of a store, and sends them operations."))
    screen.print(escape(f"{server} is a small store to begin with. It has a stale read to be found. Type:"))
    for words in (["try", str(path)], ["run", "--system", str(path), "--nodes", "3", "--faults", "partition"]):
        screen.print(escape(f"  {shlex.join([PROGRAM, *words])}"))
