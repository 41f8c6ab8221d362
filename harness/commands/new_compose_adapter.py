"""Writes the source of an adapter for a Compose file, for `splitbrain new system --compose`."""

from __future__ import annotations

import contextlib
import json
import os
import shlex
import string
import textwrap
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.commands.starter_client import write_client_template
from splitbrain.harness.commands.terminal_output import print_plain
from splitbrain.harness.compose.docker_compose_cli import ComposeSource
from splitbrain.harness.compose.persistence import Persistence
from splitbrain.harness.compose.project_loader import load_project
from splitbrain.harness.compose.project_model import Project, Service
from splitbrain.harness.compose.protocol_services import aim_clients_at_protocol, guess_load_balancers
from splitbrain.harness.compose.service_images import ImageDefaults, find_service_image
from splitbrain.harness.compose.service_purposes import (
    RoleGuess,
    group_services_by_guessed_purpose,
    guess_monitoring_and_admin_services,
    guess_run_once_services,
)
from splitbrain.harness.containers.docker_engine import connect_to_engine
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.program_name import PROGRAM
from splitbrain.harness.util.text import join_with_and

DEFAULT_COMPOSE_ADAPTER_NAME = "my_system"
DEFAULT_FILE_STEMS = ("compose", "docker-compose")
INDENT = " " * 4
COMMENT_WIDTH = 114

ADAPTER_DOCSTRING = """\
Tests the services of a Compose file. Splitbrain's docs/compose.md explains this adapter.

    {program} try {file}    # check the adapter itself; run this after each change
    {program} run --system {file}    # test the system
"""
PYTHON_CLIENT = """\
    # Fill in the client. Keys and values are short strings, and `node` has `host`, `port` and `seconds`. Do not catch
    # errors or retry: an exception means that the outcome is unknown. Raise NotDone only if the operation certainly did
    # not take effect. For a client library, define connect(self, node, nodes); its result then replaces `node` here.

    def read(self, node, key):
        # response = http_request(node, "GET", f"/{key}")
        # return None if response.status == 404 else response.json["value"]
        raise NotImplementedError("fill in read(), which returns the key's value or None")

    def write(self, node, key, value):
        # response = http_request(node, "PUT", f"/{key}", {"value": value})
        # if response.status != 200:
        #     raise OSError(f"the store answered {response.status}")
        raise NotImplementedError("fill in write()")
"""


class ComposeSkeleton(msgspec.Struct, frozen=True):
    """The generated source code that describes a Compose project in a new adapter, and messages for the user."""

    attributes: str
    """The indented lines of Python that set the attributes `compose` and `roles` in the generated adapter class."""
    messages: tuple[str, ...]
    servers: tuple[Service, ...]
    """The services that clients talk to."""


def write_compose_adapter(compose_files: Sequence[Path], adapter_path: Path, client_language: str | None) -> None:
    """Writes an adapter in which only the client is left to fill in.

    Raises `UsageError` if the file exists or cannot be written, and `UsageError` or `ClusterError` if the Compose
    project cannot be read.
    """
    if adapter_path.exists():
        raise UsageError(f"{adapter_path} already exists: choose another name")
    skeleton = describe_compose_project(compose_files, adapter_path)
    client_file, client_source, client_names = adapter_path, PYTHON_CLIENT, ["NotDone", "http_request"]
    if client_language is not None:
        client = write_client_template(client_language, adapter_path)
        client_file, client_names = client.main_file, ["ClientProgram"]
        client_source = "".join(f"{line}\n" for line in client.adapter_lines)
    source = (
        f'"""{ADAPTER_DOCSTRING.format(program=PROGRAM, file=adapter_path.name)}"""\n\n'
        f"from splitbrain.systems import {_join(sorted([*client_names, 'Compose', 'Role', 'System']))}\n\n\n"
        f"class {name_adapter_class(adapter_path)}(System):\n{skeleton.attributes}\n{client_source}"
    )
    save_adapter(adapter_path, source)
    for message in skeleton.messages:
        print_plain(message)
    print_plain(f"{adapter_path} is the adapter. Check its roles, fill in the client in {client_file}, and type:")
    print_plain(f"  {shlex.join([PROGRAM, 'try', str(adapter_path)])}")
    print_plain(f"  {shlex.join([PROGRAM, 'run', '--system', str(adapter_path)])}")


def name_adapter_class(adapter_path: Path) -> str:
    return "".join(part.title() for part in adapter_path.stem.split("_")).lstrip(string.digits) or "MyStore"


def save_adapter(adapter_path: Path, source: str) -> None:
    try:
        adapter_path.parent.mkdir(parents=True, exist_ok=True)
        adapter_path.write_text(source, encoding="utf-8")
    except OSError as error:
        raise UsageError(f"{adapter_path} cannot be written: {error.strerror}") from error


def describe_compose_project(
    given_files: Sequence[Path], adapter_path: Path, protocol_ports: Sequence[int] = ()
) -> ComposeSkeleton:
    """Reads the Compose files, and generates the adapter code that describes their services.

    Details such as the client ports are guessed. `protocol_ports` are the usual ports of the clients' protocol.

    Raises `UsageError` or `ClusterError` if the project cannot be read or has no long-running service.
    """
    files = _add_override_file([Path(os.path.abspath(file)) for file in given_files])  # noqa: PTH100 - Links stay.
    profiles = tuple(filter(None, os.environ.get("COMPOSE_PROFILES", "").split(",")))
    source = ComposeSource(files, profiles)
    complete = load_project(source)
    reasons_to_skip = dict.fromkeys(guess_monitoring_and_admin_services(complete.project), "it seems to be a dashboard")
    if protocol_ports:
        reason = "it seems to be a load balancer, and clients talk to each node directly"
        reasons_to_skip |= dict.fromkeys(guess_load_balancers(complete.project), reason)
    reasons_to_skip |= {name: "; ".join(errors) for name, errors in complete.errors_by_service.items()}
    if reasons_to_skip.keys() >= complete.project.services.keys():
        complete.require_supported()
    loaded = load_project(source, reasons_to_skip) if reasons_to_skip else complete
    one_shots = guess_run_once_services(loaded.project)
    all_one_shots = sorted({*one_shots, *loaded.project.find_awaited_one_shots()})
    roles = group_services_by_guessed_purpose(loaded.project, all_one_shots, _inspect_available_images(loaded.project))
    if not roles:
        raise UsageError(f"{source.label} has no service that keeps running, only {join_with_and(all_one_shots)}")
    notes = list(loaded.notes)
    if aimed_roles := aim_clients_at_protocol(loaded.project, roles, protocol_ports):
        roles = aimed_roles
    elif protocol_ports:
        notes.append("no service has a usual port of the protocol, so check `port` and `clients` in the roles")

    file_names = [os.path.relpath(file, adapter_path.resolve().parent) for file in files]
    options = {"one_shot": one_shots, "skip": list(reasons_to_skip), "profiles": list(profiles)}
    arguments = [*map(_quote, file_names), *(f"{key}={_quote(names)}" for key, names in options.items() if names)]
    skipped = [f"{name} is left out: {reason}" for name, reason in reasons_to_skip.items()]
    lines = [f"# {' '.join(message.split())}." for message in skipped]
    if all_one_shots:
        lines.append(f"# These services run once before the load, and are no nodes: {', '.join(all_one_shots)}.")
    lines += [f"compose = Compose({_join(arguments)})", ""]
    lines += _format_roles(roles)
    persistence_notes = list(_explain_persistence(roles))
    lines += [f"# {line}" for note in persistence_notes for line in textwrap.wrap(f"{note}.", COMMENT_WIDTH)]
    if any(map(_loses_writes_in_power_cuts, roles)):
        lines.append("survives_power_cuts = False")
    lines += [
        "",
        '# If a script sets the cluster up after `docker compose up`, see "Set-up scripts" in docs/compose.md.',
    ]
    return ComposeSkeleton(
        "".join(f"{INDENT}{line}\n" if line else "\n" for line in lines),
        tuple(f"{source.label}: {message}" for message in [*skipped, *notes, *persistence_notes]),
        tuple(loaded.project.services[name] for role in roles if role.serves_clients for name in role.services),
    )


def _add_override_file(files: list[Path]) -> tuple[Path, ...]:
    """Adds compose.override.yaml, which `docker compose up` would read together with compose.yaml."""
    if len(files) == 1 and files[0].stem in DEFAULT_FILE_STEMS:
        overrides = [files[0].with_suffix(f".override{suffix}") for suffix in (".yaml", ".yml")]
        return (*files, *[path for path in overrides if path.is_file()][:1])
    return tuple(files)


def _inspect_available_images(project: Project) -> dict[str, ImageDefaults]:
    """Returns, for each service of a Compose project, the settings of its Docker image, such as the exposed ports.

    The generated adapter guesses the client ports from them. Services whose image Docker lacks are left out.
    """
    defaults = {}
    with contextlib.suppress(ClusterError), contextlib.closing(connect_to_engine()) as engine:
        for name, service in project.services.items():
            if service.image and (image := find_service_image(engine, service.image, service.image)):
                defaults[name] = image.defaults
    return defaults


def _format_roles(roles: Sequence[RoleGuess]) -> Iterator[str]:
    yield "# Check these guesses. `port` is where a service listens inside its container, or 0 for nowhere."
    yield "# Clients talk to the roles with clients=True. With at_most_down=1, faults stop one node at a time."
    if any(len(role.ports) > 1 for role in roles):
        yield "# If a role elects a leader, give it leader=True and define is_leader(self, node)."
    if any(role.expects_restart for role in roles):
        yield "# A service with a restart policy may exit on its own. With fails_fast=False, that is a violation."
    yield "roles = {"
    for role in roles:
        arguments = [f"port={role.ports[0] if len(set(role.ports)) == 1 else list(role.ports)}"]
        if role.services != (role.name,):
            arguments.append(f"services={_quote(role.services)}")
        if role.serves_clients:
            arguments.append("clients=True")
        if not role.is_durable:
            arguments.append("durable=False")
        comment = f"the port is from {role.port_origin}" if role.port_origin else "no port was found"
        yield f"{INDENT}{_quote(role.name)}: Role({_join(arguments)}),  # {comment}"
    yield "}"


def _loses_writes_in_power_cuts(role: RoleGuess) -> bool:
    # The attribute applies to all roles, so a cache must not turn off the power cuts of the database beside it.
    return role.serves_clients and role.persistence is Persistence.UNSYNCED


def _explain_persistence(roles: Sequence[RoleGuess]) -> Iterator[str]:
    """Says what each guess about durability leaves untested."""
    for role in roles:
        if not role.is_durable:
            yield (
                f"{role.name} seems to keep no log on disk, so it has durable=False: whether its data survives a crash"
                " is not tested"
            )
        elif _loses_writes_in_power_cuts(role):
            yield (
                f"{role.name} seems to lack `appendfsync always`, so the adapter has survives_power_cuts = False:"
                " whether data survives a power cut is not tested"
            )


def _quote(value: str | Sequence[str]) -> str:
    """Returns a Python literal with double quotes."""
    return json.dumps(value, ensure_ascii=False)


def _join(words: Sequence[str]) -> str:
    return ", ".join(words)
