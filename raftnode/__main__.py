"""Parses the command line of `python -m raftnode`, and runs one node."""

from __future__ import annotations

import argparse
import difflib
import os
import re
import sys
from collections.abc import Callable
from dataclasses import replace
from typing import Any, TypeVar

import msgspec

from . import events, failpoints, storage, wire
from .access import TlsFiles, load_tls_contexts, read_token
from .bodies import NODE_NAME
from .bugs import BUGS
from .build import CURRENT, Build
from .messages import Limits
from .routes import HTTP_VERSION
from .server import EXIT_USAGE, Settings, log_line, recover_and_run_node

CLI_VERSION = 2
FORMATS = {
    "cli": CLI_VERSION,
    "http": HTTP_VERSION,
    "events": events.VERSION,
    "wire": wire.VERSION,
    "storage": storage.FORMAT,
}

# The largest allowed limit on client sessions. The limit is stored in the Raft log, which cannot encode a larger
# number.
MAX_SESSIONS = (1 << 63) - 1

T = TypeVar("T")


class CommandLineError(Exception):
    """An argument is invalid. The message names the argument and the expected form."""


def parse_address(text: str) -> tuple[str, int]:
    """Parses HOST:PORT."""
    address = wire.parse_address(text)
    if address is None:
        raise CommandLineError(f"expected HOST:PORT, not {text!r}")
    return address


def parse_name_value_pairs(text: str, parse_value: Callable[[str], T]) -> dict[str, T]:
    """Parses NAME=VALUE,NAME=VALUE,... and converts each value with `parse_value`."""
    result: dict[str, T] = {}
    for part in filter(None, text.split(",")):
        name, equals, value = part.partition("=")
        if not equals or not name or name in result:
            raise CommandLineError(f"expected NAME=VALUE, each name once, not {part!r}")
        result[name] = parse_value(value)
    return result


def suggest_similar_names(name: str, known: list[str]) -> str:
    """Returns a hint for a misspelled name: the most similar known names, or all of them if none is similar."""
    similar = difflib.get_close_matches(name, known, n=3, cutoff=0.3)
    if similar:
        return f"did you mean {' or '.join(similar)}?"
    return f"known are {', '.join(known)}"


def parse_raft_settings_option(text: str, limits: Limits) -> Limits:
    """Parses NAME=NUMBER,... and returns `limits` with those values replaced."""
    known = list(Limits.__struct_fields__)
    values: dict[str, Any] = msgspec.structs.asdict(limits)
    for name, value in parse_name_value_pairs(text, str).items():
        if name not in values:
            raise CommandLineError(f"--limits: there is no limit {name!r}: {suggest_similar_names(name, known)}")
        values[name] = value
    try:
        result = msgspec.convert(values, Limits, strict=False)
    except msgspec.ValidationError as error:
        raise CommandLineError(f"--limits: {error}") from error
    if not 0 < result.election_min <= result.election_max:
        raise CommandLineError("--limits: election_min must be above 0 and not above election_max")
    if result.lease_drift and not (result.lease_drift < 1_000_000 and result.sticky):
        raise CommandLineError("--limits: lease_drift is in millionths, below 1000000, and needs sticky")
    for name in ("heartbeat", "entries_per_message", "window", "request_timeout", "sessions", "apply_entries"):
        if getattr(result, name) < 1:
            raise CommandLineError(f"--limits: {name} must be above 0")
    return msgspec.structs.replace(result, sessions=min(result.sessions, MAX_SESSIONS))


def select_correct_or_buggy_build(name: str) -> Build:
    """Returns the variant of the node that `--build` names: `current` (correct) or `bug:NAME` (with a planted bug)."""
    builds = {"current": CURRENT, **{bug.build.name: bug.build for bug in BUGS.values()}}
    if name in builds:
        return builds[name]
    raise CommandLineError(f"--build: there is no build {name!r}: {suggest_similar_names(name, list(builds))}")


def _validate_tls_files(certificate: str, key: str, authority: str) -> TlsFiles | None:
    """Checks that the TLS certificate, key and CA files can be loaded, and returns their paths.

    Returns None if the user gave no TLS files.
    """
    if not (certificate or key or authority):
        return None
    files = TlsFiles(certificate, key, authority)
    try:
        load_tls_contexts(files)
    except OSError as error:
        message = f"--tls-certificate, --tls-key and --tls-authority must all name files: {error}"
        raise CommandLineError(message) from error
    return files


def _load_token(path: str) -> bytes:
    """Returns the token in the file, or an empty token if no file is given."""
    if not path:
        return b""
    try:
        return read_token(path)
    except (OSError, ValueError) as error:
        raise CommandLineError(f"--token-file: {error}") from error


def _make_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="raftnode", description="One node of a Raft key-value store.", allow_abbrev=False
    )
    add = parser.add_argument

    def add_optional(name: str, metavar: str, help_text: str) -> None:
        add(name, default="", metavar=metavar, help=help_text)

    add("--id", required=True, help="this node's id; never reuse that of another node, or of a node that lost its disk")
    add("--data", required=True, help="directory of its log; created if it does not exist")
    add("--client", required=True, metavar="HOST:PORT", help="where clients connect (port 0: any free one)")
    add("--peer", required=True, metavar="HOST:PORT", help="where peers connect (port 0: any free one)")
    add_optional("--members", "ID,...", "start a new cluster of these nodes, this one included")
    join_help = "instead of --members: wait until an existing cluster adds this node (POST /members)"
    add("--join", action="store_true", help=join_help)
    add_optional("--peers", "ID=HOST:PORT,...", "the others' addresses, unless the membership has them")
    add_optional("--clients", "ID=URL,...", "client addresses, for redirects")
    add("--cluster", required=True, metavar="NAME", help="the same for all nodes of the cluster")
    add("--seed", type=int, default=7, help="seed of the random election timeouts")
    add("--build", default="current", help="current, or bug:NAME for a planted bug")
    add_optional("--limits", "NAME=NUMBER,...", "such as heartbeat=50000000 (nanoseconds)")
    certificate_help = "this node's certificate (PEM), issued for its id; with the next two options, both ports use TLS"
    add_optional("--tls-certificate", "FILE", certificate_help)
    add_optional("--tls-key", "FILE", "the certificate's key (PEM)")
    add_optional("--tls-authority", "FILE", "PEM: the authority that signed all certificates")
    add_optional("--token-file", "FILE", "clients must send the token in this file")
    events_help = (
        "append the protocol's events to this file or pipe, one JSON object per line (/dev/stdout: standard output)"
    )
    add_optional("--events", "FILE", events_help)
    add("--formats", action="store_true", help="print the versions of all formats, and exit")
    return parser


def parse_arguments(arguments: list[str]) -> tuple[Settings, Build]:
    """Returns the node's settings, and the variant of the node to run (correct, or with a planted bug).

    Raises CommandLineError if the options are invalid.
    """
    options = _make_parser().parse_args(arguments)
    members = tuple(filter(None, options.members.split(",")))
    peers = parse_name_value_pairs(options.peers, parse_address)
    for name in (options.id, *members, *peers):
        if not re.fullmatch(NODE_NAME, name):
            raise CommandLineError(
                f"{name!r} can't be a node's id: at most 64 ASCII characters, no spaces, commas or '='"
            )
    if options.join == bool(members):
        raise CommandLineError("expected either --members (starts a new cluster) or --join (waits for an existing one)")
    if members and (options.id not in members or len(set(members)) != len(members)):
        raise CommandLineError(f"--members {options.members}: expected each id once, and {options.id!r} among them")
    if options.id in peers or set(members) - {options.id, *peers}:
        raise CommandLineError(f"--peers {options.peers}: expected an address for each of the other members")
    build = select_correct_or_buggy_build(options.build)
    settings = Settings(
        id=options.id,
        data=options.data,
        client=parse_address(options.client),
        peer=parse_address(options.peer),
        members=members,
        peers=peers,
        clients=parse_name_value_pairs(options.clients, str),
        cluster=options.cluster,
        seed=options.seed,
        tls_files=_validate_tls_files(options.tls_certificate, options.tls_key, options.tls_authority),
        token=_load_token(options.token_file),
        events=options.events,
        failpoints_enabled=failpoints.is_enabled(),
    )
    return settings, replace(build, limits=parse_raft_settings_option(options.limits, build.limits))


def main(arguments: list[str]) -> int:
    """Runs a node and returns its exit status."""
    if "--formats" in arguments:
        print(msgspec.json.encode(FORMATS).decode())
        return 0
    try:
        settings, build = parse_arguments(arguments)
    except CommandLineError as error:
        log_line(f"raftnode: {error}")
        return EXIT_USAGE
    return recover_and_run_node(settings, build)


if __name__ == "__main__":
    status = main(sys.argv[1:])
    sys.stdout.flush()
    # sys.exit would wait for threads, and a hung disk or DNS lookup must not keep a stopping node alive.
    os._exit(status)
