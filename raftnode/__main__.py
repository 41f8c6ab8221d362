"""`python -m raftnode`: one node from its command line."""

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
from .server import EXIT_USAGE, Settings, say, serve

CLI_VERSION = 2
FORMATS = {
    "cli": CLI_VERSION,
    "http": HTTP_VERSION,
    "events": events.VERSION,
    "wire": wire.VERSION,
    "storage": storage.FORMAT,
}

MAX_SESSIONS = (1 << 63) - 1

T = TypeVar("T")


class CommandLineError(Exception):
    """A wrong argument; the sentence says which and what is expected."""


def parse_address(text: str) -> tuple[str, int]:
    """HOST:PORT."""
    address = wire.parse_address(text)
    if address is None:
        raise CommandLineError(f"expected HOST:PORT, not {text!r}")
    return address


def parse_map(text: str, value: Callable[[str], T]) -> dict[str, T]:
    """NAME=VALUE,NAME=VALUE."""
    found: dict[str, T] = {}
    for part in filter(None, text.split(",")):
        name, equals, rest = part.partition("=")
        if not equals or not name or name in found:
            raise CommandLineError(f"expected NAME=VALUE, each name once, not {part!r}")
        found[name] = value(rest)
    return found


def suggest_similar(word: str, known: list[str]) -> str:
    close = difflib.get_close_matches(word, known, n=3, cutoff=0.3)
    return f"did you mean {' or '.join(close)}?" if close else f"known are {', '.join(known)}"


def parse_limits(text: str, limits: Limits) -> Limits:
    """NAME=NUMBER,...: these limits replaced, the others as they were."""
    known = list(Limits.__struct_fields__)
    changed: dict[str, Any] = msgspec.structs.asdict(limits)
    for name, value in parse_map(text, str).items():
        if name not in changed:
            raise CommandLineError(f"--limits: there is no limit {name!r}: {suggest_similar(name, known)}")
        changed[name] = value
    try:
        result = msgspec.convert(changed, Limits, strict=False)
    except msgspec.ValidationError as error:
        raise CommandLineError(f"--limits: {error}") from error
    if not 0 < result.election_min <= result.election_max:
        raise CommandLineError("--limits: election_min must be above 0 and not above election_max")
    if result.lease_drift and not (result.lease_drift < 1_000_000 and result.sticky):
        raise CommandLineError("--limits: lease_drift is in millionths, below 1000000, and needs sticky")
    for name in ("heartbeat", "entries_per_message", "window", "request_timeout", "sessions", "apply_entries"):
        if getattr(result, name) < 1:
            raise CommandLineError(f"--limits: {name} must be above 0")
    # It is written into the log, which holds no larger number.
    return msgspec.structs.replace(result, sessions=min(result.sessions, MAX_SESSIONS))


def find_build(name: str) -> Build:
    """`current`, or `bug:NAME`."""
    builds = {"current": CURRENT, **{bug.build.name: bug.build for bug in BUGS.values()}}
    if name in builds:
        return builds[name]
    raise CommandLineError(f"--build: there is no build {name!r}: {suggest_similar(name, list(builds))}")


def certificates(*files: str) -> TlsFiles | None:
    """The files of TLS, all three of them or none."""
    if not any(files):
        return None
    found = TlsFiles(*files)
    try:
        load_tls_contexts(found)
    except OSError as error:
        raise CommandLineError(
            f"--tls-certificate, --tls-key and --tls-authority must all name files: {error}"
        ) from error
    return found


def token(path: str) -> bytes:
    """The token in a file; b"" where there is to be none."""
    try:
        return read_token(path) if path else b""
    except (OSError, ValueError) as error:
        raise CommandLineError(f"--token-file: {error}") from error


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="raftnode", description="One node of a Raft key-value store.", allow_abbrev=False
    )
    add = parser.add_argument

    def text(name: str, value: str, about: str) -> None:
        add(name, default="", metavar=value, help=about)

    add("--id", required=True, help="this node's id; never reuse that of another node, or of a node that lost its disk")
    add("--data", required=True, help="directory of its log; created if it does not exist")
    add("--client", required=True, metavar="HOST:PORT", help="where clients connect (port 0: any free one)")
    add("--peer", required=True, metavar="HOST:PORT", help="where peers connect (port 0: any free one)")
    text("--members", "ID,...", "start a new cluster of these nodes, this one included")
    joins = "instead of --members: wait until an existing cluster adds this node (POST /members)"
    add("--join", action="store_true", help=joins)
    text("--peers", "ID=HOST:PORT,...", "the others' addresses, unless the membership has them")
    text("--clients", "ID=URL,...", "client addresses, for redirects")
    add("--cluster", required=True, metavar="NAME", help="the same for all nodes of the cluster")
    add("--seed", type=int, default=7, help="seed of the random election timeouts")
    add("--build", default="current", help="current, or bug:NAME for a planted bug")
    text("--limits", "NAME=NUMBER,...", "such as heartbeat=50000000 (nanoseconds)")
    secured = "this node's certificate (PEM), issued for its id; with the next two options, both ports use TLS"
    text("--tls-certificate", "FILE", secured)
    text("--tls-key", "FILE", "the certificate's key (PEM)")
    text("--tls-authority", "FILE", "PEM: the authority that signed all certificates")
    text("--token-file", "FILE", "clients must send the token in this file")
    told = "append the protocol's events to this file or pipe, one JSON object per line (/dev/stdout: standard output)"
    text("--events", "FILE", told)
    add("--formats", action="store_true", help="print the versions of all formats, and exit")
    return parser


def parse_arguments(arguments: list[str]) -> tuple[Settings, Build]:
    """The command line as settings and a build. Raises UsageError."""
    options = _parser().parse_args(arguments)
    members = tuple(filter(None, options.members.split(",")))
    peers = parse_map(options.peers, parse_address)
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
    build = find_build(options.build)
    settings = Settings(
        id=options.id,
        data=options.data,
        client=parse_address(options.client),
        peer=parse_address(options.peer),
        members=members,
        peers=peers,
        clients=parse_map(options.clients, str),
        cluster=options.cluster,
        seed=options.seed,
        certificates=certificates(options.tls_certificate, options.tls_key, options.tls_authority),
        token=token(options.token_file),
        events=options.events,
        points=failpoints.are_asked_for(),
    )
    return settings, replace(build, limits=parse_limits(options.limits, build.limits))


def main(arguments: list[str]) -> int:
    """Runs a node; returns its exit status."""
    if "--formats" in arguments:
        print(msgspec.json.encode(FORMATS).decode())
        return 0
    try:
        settings, build = parse_arguments(arguments)
    except CommandLineError as error:
        say(f"raftnode: {error}")
        return EXIT_USAGE
    return serve(settings, build)


if __name__ == "__main__":
    status = main(sys.argv[1:])
    sys.stdout.flush()
    # Not sys.exit: a disk that hangs or a name that does not resolve must not hold up a node that is to stop.
    os._exit(status)
