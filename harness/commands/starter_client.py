"""Implements `splitbrain new system --client LANGUAGE`: writes a client program, and makes the new adapter use it."""

from __future__ import annotations

import json
from pathlib import Path

import msgspec

from splitbrain.harness.adapters.client_program.templates import CLIENT_TEMPLATES
from splitbrain.harness.adapters.shipped import ADAPTERS_FOLDER
from splitbrain.harness.util.errors import UsageError, require_known_name

TEMPLATES_FOLDER = ADAPTERS_FOLDER / "skeleton" / "clients"


class WrittenClient(msgspec.Struct, frozen=True):
    """Describes the client program that `splitbrain new system --client` has generated for a new adapter."""

    main_file: Path
    """The source file that implements the client's operations, and that the user has to edit."""
    adapter_lines: list[str]
    """The indented lines for the body of the adapter's class. The adapter must import `ClientProgram`."""


def write_client_template(language: str, adapter_path: Path) -> WrittenClient:
    """Writes a client to the new folder NAME_client, next to the adapter NAME.py.

    Raises `UsageError` if the folder exists or cannot be written.
    """
    template = CLIENT_TEMPLATES[require_known_name("client language", language, CLIENT_TEMPLATES)]
    folder = adapter_path.with_name(f"{adapter_path.stem}_client")
    if folder.exists():
        raise UsageError(f"{folder} already exists: choose another name")
    try:
        for file in template.files:
            (folder / file).parent.mkdir(parents=True, exist_ok=True)
            (folder / file).write_bytes((TEMPLATES_FOLDER / language / file).read_bytes())
    except OSError as error:
        raise UsageError(f"{folder} cannot be written: {error.strerror}") from error
    lines = [
        f"    # This program sends the clients' operations. Adapt {template.files[0]} in its folder to your store.",
        "    client = ClientProgram(",
        f"        {json.dumps(template.command)},",
        '        operations=["read", "write"],',
        f"        folder={json.dumps(folder.name, ensure_ascii=False)},",
    ]
    if template.make:
        lines.append(f"        make={json.dumps(template.make)},")
    return WrittenClient(folder / template.files[0], [*lines, "    )"])


def replace_python_client(adapter_source: str, client: WrittenClient) -> str:
    """Edits the source of a new adapter so that it uses a separate client program instead of its Python methods."""
    start, _ = adapter_source.split("    # The following methods are the clients' operations.")
    start = start.replace("import NotDone, System, ", "import ClientProgram, System, ")
    return start + "\n".join(client.adapter_lines) + "\n"
