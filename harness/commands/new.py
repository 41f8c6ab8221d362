"""Implements `splitbrain new`, which creates a starter adapter and a small example store for the user to edit."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

from splitbrain.harness.adapters.shipped import ADAPTERS_FOLDER
from splitbrain.harness.commands.declarations.new import NewArgs
from splitbrain.harness.commands.new_compose_adapter import DEFAULT_COMPOSE_ADAPTER_NAME, write_compose_adapter
from splitbrain.harness.commands.new_protocol_adapter import write_protocol_adapter
from splitbrain.harness.commands.starter_client import (
    replace_python_client,
    write_client_template,
)
from splitbrain.harness.commands.terminal_output import print_plain
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.program_name import PROGRAM

TEMPLATE_KINDS = ("system",)
SKELETON_FOLDER = ADAPTERS_FOLDER / "skeleton"


def create_starter_adapter(args: NewArgs) -> None:
    require_known_name("kind of file", args.kind, TEMPLATE_KINDS)
    if not args.name and not args.compose:
        raise UsageError(f"the adapter needs a name, as in `{PROGRAM} new system my_store`")
    name = args.name or DEFAULT_COMPOSE_ADAPTER_NAME
    adapter_path = Path(name if name.endswith(".py") else f"{name}.py")
    if not re.fullmatch(r"[A-Za-z_]\w*", adapter_path.stem):
        raise UsageError(
            f"{adapter_path.name} must have the name of a Python module (letters, digits and _),"
            f" not {adapter_path.stem!r}"
        )
    if args.protocol is not None:
        if args.client is not None:
            raise UsageError("--protocol brings its own client: leave out --client")
        write_protocol_adapter(args.protocol, args.compose, adapter_path)
        return
    if args.compose:
        write_compose_adapter(args.compose, adapter_path, args.client)
        return
    server_path = adapter_path.with_name(f"{adapter_path.stem}_server.py")
    for path in (adapter_path, server_path):
        if path.exists():
            raise UsageError(f"{path} already exists: choose another name")
    adapter_source = _fill_in_adapter_skeleton(adapter_path, server_path)
    written_client = write_client_template(args.client, adapter_path) if args.client is not None else None
    if written_client:
        adapter_source = replace_python_client(adapter_source, written_client)
    server_source = (SKELETON_FOLDER / "store.py").read_text(encoding="utf-8")
    try:
        adapter_path.parent.mkdir(parents=True, exist_ok=True)
        adapter_path.write_text(adapter_source, encoding="utf-8")
        server_path.write_text(server_source, encoding="utf-8")
    except OSError as error:
        raise UsageError(f"{adapter_path} cannot be written: {error.strerror}") from error
    if written_client:
        print_plain(f"{adapter_path} is the adapter: it starts the nodes of a store.")
        print_plain(f"{written_client.main_file} is the client: it sends them operations.")
    else:
        print_plain(f"{adapter_path} is the adapter: it starts the nodes of a store, and sends them operations.")
    print_plain(f"{server_path} is a small store to begin with. To find its stale-read bug, run:")
    try_command = [PROGRAM, "try", str(adapter_path)]
    run_command = [PROGRAM, "run", "--system", str(adapter_path), "--nodes", "3", "--faults", "partition"]
    print_plain(f"  {shlex.join(try_command)}")
    print_plain(f"  {shlex.join(run_command)}")


def _fill_in_adapter_skeleton(adapter_path: Path, server_path: Path) -> str:
    class_name = "".join(part.title() for part in adapter_path.stem.split("_") if part) or "MyStore"
    source = (SKELETON_FOLDER / "adapter.py").read_text(encoding="utf-8")
    source = source.replace('"store.py"', f'"{server_path.name}"').replace("MyStore", class_name)
    source = source.replace("splitbrain try FILE ", f"{PROGRAM} try {adapter_path.name} ")
    return source.replace("splitbrain run --system FILE ", f"{PROGRAM} run --system {adapter_path.name} ")
