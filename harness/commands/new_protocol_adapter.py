"""Writes an adapter that inherits a protocol client, for `splitbrain new system --protocol`."""

from __future__ import annotations

import json
import shlex
from collections.abc import Sequence
from pathlib import Path

from splitbrain.harness.adapters.protocol_clients.catalog import PROTOCOLS, ProtocolEntry
from splitbrain.harness.commands.new_compose_adapter import describe_compose_project, name_adapter_class, save_adapter
from splitbrain.harness.commands.terminal_output import print_plain
from splitbrain.harness.compose.protocol_services import find_setting
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.program_name import PROGRAM
from splitbrain.harness.util.secrets.detection import find_secrets
from splitbrain.harness.util.text import join_with_and
from splitbrain.harness.util.text_files import read_user_text

TEMPLATE = '''\
"""Tests a store with Splitbrain's {base} client. Splitbrain's docs/protocols.md explains this adapter."""

from splitbrain.protocols import {base}
{imports}

class {name}({base}):
{body}'''
SETTING_PROPERTY = """
    @property
    def {name}(self):
        return self.settings["{name}"]
"""
COMMAND = """
    def command(self, node, nodes):
        # The node must listen at node.address (node.host and node.port), and keep its files in node.data.
        # return ["my-store", "--data", node.data, "--listen", node.address]
        raise NotImplementedError("fill in command(), which starts a node")
"""


def write_protocol_adapter(protocol: str, compose_files: Sequence[Path], adapter_path: Path) -> None:
    """Raises `UsageError` if the file exists, and `UsageError` or `ClusterError` if a Compose file cannot be read."""
    entry = PROTOCOLS[require_known_name("protocol", protocol.lower(), PROTOCOLS)]
    if adapter_path.exists():
        raise UsageError(f"{adapter_path} already exists: choose another name")
    run_command = [PROGRAM, "run", "--system", str(adapter_path), "--faults", "chaos", "--budget", "5m"]
    if compose_files:
        imports, task = "from splitbrain.systems import Compose, Role\n", "Check its roles"
        body, secrets = _describe_services(entry, compose_files, adapter_path)
        run_command += [word for name in secrets for word in ("--set", f"{name}=...")]
    else:
        imports, task = "", "Fill in command()"
        body = f"    port = {entry.ports[0]}\n{_suggest_attributes(list(entry.credentials))}{COMMAND}"
        run_command += ["--nodes", "1"]
    name = name_adapter_class(adapter_path)
    if name in {entry.class_name, "Compose", "Role"}:
        name = f"My{name}"
    save_adapter(adapter_path, TEMPLATE.format(base=entry.class_name, imports=imports, name=name, body=body))
    print_plain(f"{adapter_path} is the adapter, and needs no client code. {task}, and type:")
    print_plain(f"  {shlex.join(run_command)}")


def _describe_services(
    entry: ProtocolEntry, compose_files: Sequence[Path], adapter_path: Path
) -> tuple[str, list[str]]:
    """Returns the adapter's body and its secret settings. A secret is copied only if the Compose file spells it out."""
    skeleton = describe_compose_project(compose_files, adapter_path, entry.ports)
    for message in skeleton.messages:
        print_plain(message)
    images = " ".join(service.image for service in skeleton.servers)
    defaults = next((values for word, values in entry.default_credentials.items() if word in images), {})
    compose_text = "".join(read_user_text(file, errors="replace") for file in compose_files)
    lines, missing, secrets = [], [], []
    for attribute, patterns in entry.credentials.items():
        default = ("the image's documentation", defaults[attribute]) if attribute in defaults else None
        found = find_setting(skeleton.servers, patterns)
        if found and find_secrets(attribute, found[1]) and found[1] not in compose_text:
            secrets.append(attribute)
            print_plain(f"{attribute} is not copied from {found[0]}, since the Compose file itself does not have it")
        elif copied := found or default:
            origin, value = copied
            lines.append(f"    {attribute} = {json.dumps(value, ensure_ascii=False)}  # from {origin}\n")
            print_plain(f"{attribute} is copied into the adapter from {origin}")
        else:
            missing.append(attribute)
    if secrets:
        lines.append(f"    settings = {json.dumps(dict.fromkeys(secrets, ''))}\n")
    properties = "".join(SETTING_PROPERTY.format(name=name) for name in secrets)
    return f"{''.join(lines)}{_suggest_attributes(missing)}\n{skeleton.attributes}{properties}".lstrip("\n"), secrets


def _suggest_attributes(names: Sequence[str]) -> str:
    return f"    # If the store needs it, set {join_with_and(names)}.\n" if names else ""
