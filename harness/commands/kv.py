"""Implements `splitbrain kv`, a shell client for the built-in store: reads, writes, membership, and node status."""

from __future__ import annotations

import math
import os
from contextlib import suppress
from typing import Any, TypeVar

import msgspec
import typer

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters.dev_cluster import DevClusterAccess, read_dev_cluster_connection_info
from splitbrain.harness.commands.declarations.kv import SUBCOMMANDS, KvArgs
from splitbrain.harness.commands.terminal_output import print_json, print_plain
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.units import MILLISECOND
from splitbrain.raftnode.access import read_token
from splitbrain.raftnode.bodies import BatchBody, ChangeBody, Status, TxnBody
from splitbrain.raftnode.client import Attempt, CasMismatchError, Client, KvError, NodeBody, Step

EXIT_UNEXPECTED_VALUE = 1
# The message that --explain prints for each step in a request's trace. If a step is not listed here, only its name is
# printed.
TRACE_STEP_TEMPLATES = {
    "appended": "appended to its log at index {0.index}, term {0.term}",
    "sent": "sent it to {0.to}",
    "asked": "asked for a read index: {0.to}",
    "told": "reports the commit to {0.to}",
    "persisted": "has it on disk",
    "read-index": "the read must see everything up to index {0.index}",
    "acknowledged": "still follows this leader",
    "applied": "has applied index {0.index}",
    "remembered": "a retry: index {0.index} had already done it",
    "resigned": "no longer leads term {0.term}",
    "cut": "index {0.index} of term {0.term} is removed from its log",
    "answered": "responded with status {0.status}",
}

Body = TypeVar("Body")


class _UnreachableNode(msgspec.Struct):
    """Takes the place of a node's status if the status request failed."""

    error: str


def send_key_value_request(args: KvArgs) -> None:
    arguments = args.arguments or []
    _validate_subcommand(args.subcommand, arguments)
    _require_utf8(*arguments, args.after)
    if not 0 < args.seconds < math.inf:
        raise UsageError(f"--timeout must be a number of seconds above 0, not {args.seconds:g}")
    access = read_dev_cluster_connection_info()
    if args.endpoints:
        access = DevClusterAccess(_parse_endpoints(args.endpoints), _read_token_file(args.token_file), args.authority)
    if not access.urls:
        raise UsageError("no cluster runs here; start one with `splitbrain node`, or give --endpoints")
    attempts: list[Attempt] = []
    on_attempt = attempts.append if args.explain else None
    try:
        with Client(
            access.urls,
            deadline_seconds=args.seconds,
            on_attempt=on_attempt,
            token=access.token,
            authority=access.authority,
        ) as client:
            result = _run_data_subcommand(
                client, args.subcommand, arguments, stale=args.stale, after=args.after, limit=args.limit
            )
            if result is None:
                result = _run_admin_subcommand(client, args.subcommand, arguments, list(access.urls), limit=args.limit)
    except CasMismatchError as error:
        result = {"swapped": False, "actual": error.actual}
    except KvError as error:
        if error.code.startswith("bad-") or error.code == "too-large":
            raise UsageError(str(error)) from error
        if args.explain and not args.json:
            _print_request_traces(attempts)
        raise ClusterError("; ".join([str(error), *getattr(error, "__notes__", ())])) from error
    # Before its first write, the client opens a session with the store. The user did not ask for that step, so
    # --explain does not show it.
    attempts = [attempt for attempt in attempts if attempt.path != "/sessions"]
    if args.json:
        print_json({**result, "attempts": attempts} if args.explain else result)
    else:
        _print_result_fields(result)
        _print_request_traces(attempts)
    if any(result.get(field) is False for field in ("found", "existed", "swapped", "succeeded")):
        raise typer.Exit(EXIT_UNEXPECTED_VALUE)


def _validate_subcommand(subcommand: str, arguments: list[str]) -> None:
    expected = SUBCOMMANDS[require_known_name("kv command", subcommand, SUBCOMMANDS)].arguments
    if len(arguments) != len(expected.split()):
        given = " ".join(arguments) or "nothing"
        raise UsageError(f"kv {subcommand} takes {expected or 'nothing'}, not {given}; see `splitbrain kv --help`")


def _require_utf8(*arguments: str) -> None:
    """Raises `UsageError` for bytes that are not UTF-8, which Python passes on as lone surrogates (PEP 383)."""
    for argument in arguments:
        try:
            argument.encode()
        except UnicodeEncodeError:
            raise UsageError(f"keys and values are text in UTF-8, not {os.fsencode(argument)!r}") from None


def _read_token_file(path: str) -> str:
    try:
        return read_token(path).decode() if path else ""
    except (OSError, ValueError) as error:
        raise UsageError(f"--token-file: {error}") from error


def _parse_endpoints(text: str) -> dict[str, str]:
    urls = {}
    for endpoint in text.split(","):
        node, equals_sign, url = endpoint.strip().partition("=")
        if not (node and equals_sign and url.startswith(("http://", "https://"))):
            raise UsageError(f"--endpoints must be n1=http://HOST:PORT,n2=..., not {endpoint!r}")
        urls[node] = url
    return urls


def _run_data_subcommand(
    client: Client, subcommand: str, arguments: list[str], *, stale: bool, after: str, limit: int
) -> dict[str, object] | None:
    """Runs a subcommand that reads or writes keys, such as `get` or `put`, and returns the fields to print.

    Returns None if the command line does not match any of these subcommands.
    """
    match subcommand, arguments:
        case "get", [key]:
            item = client.get(key, stale=stale)
            return {"found": False} if item is None else {"value": item.value, "index": item.index}
        case "put", [key, value]:
            return {"index": client.put(key, _parse_json_or_string(value))}
        case "cas", [key, old, new]:
            return {"swapped": True, "index": client.cas(key, _parse_json_or_string(old), _parse_json_or_string(new))}
        case "append", [key, element]:
            return {"length": client.append(key, _parse_json_or_string(element))}
        case "delete", [key]:
            return {"existed": client.delete(key)}
        case "scan", [prefix]:
            page = client.scan(prefix, after=after, limit=limit, stale=stale)
            return {"items": {item.key: item.value for item in page.items}, "next": page.next}
        case "txn", [body]:
            txn = _parse_request_body(body, TxnBody)
            response = client.txn(txn.compare, txn.then, txn.otherwise)
            return {"succeeded": response.succeeded, "results": response.results, "index": response.index}
        case "batch", [body]:
            return {"results": client.batch(_parse_request_body(body, BatchBody).operations)}
        case _:
            return None


def _run_admin_subcommand(
    client: Client, subcommand: str, arguments: list[str], nodes: list[str], *, limit: int
) -> dict[str, object]:
    """Runs a subcommand that inspects nodes or changes the membership, and returns the fields to print."""
    if subcommand in {"members", "snapshot", "join", "log"}:
        require_known_name("node", arguments[0], nodes)
    match subcommand, arguments:
        case "members", [node]:
            return msgspec.structs.asdict(client.members(node))
        case "snapshot", [node]:
            return {"applied": client.snapshot(node)}
        case "leave", [node]:
            client.change(remove=[node])
            return {"changed": True}
        case "join", [node]:
            _change_membership(client, ChangeBody(voters=(NodeBody(node),)), nodes)
            return {"changed": True}
        case "change", [body]:
            _change_membership(client, _parse_request_body(body, ChangeBody), nodes)
            return {"changed": True}
        case "log", [node]:
            log = client.log(node, limit=limit)
            entries = {f"{entry.index}@{entry.term}": entry.command for entry in log.entries}
            return {"commit": log.commit, "applied": log.applied, "durable": log.durable, "entries": entries}
        case "transfer", [node]:
            return {"leader": client.transfer(node)}
        case _:
            return {node: _fetch_node_status(client, node) for node in nodes}


def _change_membership(client: Client, change: ChangeBody, nodes: list[str]) -> None:
    """Adds or removes members of the cluster. Raises `UsageError` if a new member has no peer address.

    Without that address, the other nodes could never reach the new member, and it would stay a learner forever.
    """
    # Find the nodes that are being added without the address at which their peers can reach them. Skip any node that is
    # in this client's list of servers (`nodes`), because its peers may know its address already. For example,
    # `splitbrain node` gives each node the addresses of all the others at startup.
    without_address = [node.id for node in (*change.voters, *change.learners) if not node.peer and node.id not in nodes]
    if without_address and (is_voter := _fetch_voter_flags(client, nodes)):
        for node_id in without_address:
            if node_id not in is_voter:
                example = f'{{"id": "{node_id}", "peer": "HOST:PORT"}}'
                raise UsageError(f"{node_id} is new: give the address at which its peers reach it, as {example}")
    try:
        client.change(change.voters, change.learners, change.remove)
    except KvError as error:
        is_voter = _fetch_voter_flags(client, nodes)
        for node in change.voters:
            if is_voter.get(node.id) is False:
                error.add_note(
                    f"{node.id} is still a learner, and becomes a voter only once it has caught up;"
                    f" `splitbrain kv leave {node.id}` removes it"
                )
        raise


def _fetch_voter_flags(client: Client, nodes: list[str]) -> dict[str, bool]:
    """Returns a dict with True for each voter in the cluster, and False for each learner.

    The newest configuration that any node reports is used. Returns {} if no node responds.
    """
    configurations = []
    for node in nodes:
        with suppress(KvError):
            configurations.append(client.members(node))
    newest = max(configurations, key=lambda configuration: configuration.index, default=None)
    return {member.id: member.vote for member in newest.members} if newest else {}


def _fetch_node_status(client: Client, node: str) -> Status | _UnreachableNode:
    try:
        return client.status(node)
    except KvError as error:
        return _UnreachableNode(str(error))


def _parse_request_body(text: str, body_type: type[Body]) -> Body:
    try:
        return msgspec.json.decode(text, type=body_type)
    except msgspec.DecodeError as error:
        raise UsageError(f"{text} is not valid here: {error}; see `splitbrain kv --help`") from error


def _parse_json_or_string(text: str) -> Any:
    try:
        return msgspec.json.decode(text)
    except msgspec.DecodeError:
        return text


def _print_result_fields(result: dict[str, object]) -> None:
    for name, value in result.items():
        if isinstance(value, Status):
            text = _format_node_status(value)
        elif isinstance(value, _UnreachableNode):
            text = value.error
        else:
            text = msgspec.json.encode(value).decode()
        print_plain(f"{name}: {text}")


def _format_node_status(status: Status) -> str:
    """Returns the most important fields of a node's status in one line. `--json` prints all of them."""
    if status.leader_since_ms is not None:
        role = f"leader of term {status.term} for {status.leader_since_ms / 1000:.1f} s"
    elif status.leader:
        role = f"{status.role} in term {status.term}, {status.leader} leads"
    else:
        role = f"{status.role} in term {status.term}, knows no leader"
    parts = [
        role,
        f"members {', '.join(status.members)}",
        f"log up to {status.last}, committed up to {status.commit}, applied up to {status.applied}",
        f"disk {status.disk} ({status.disk_error})" if status.disk_error else f"disk {status.disk}",
        f"process {status.pid}",
    ]
    for node in status.ignored:
        parts.append(f"{node} has lost its disk and is ignored: `splitbrain kv leave {node}`, then `kv join {node}`")
    return "; ".join([*parts, *status.problems])


def _print_request_traces(attempts: list[Attempt]) -> None:
    """Prints the trace of each attempt to send a request.

    Each step is shown with the node that performed it, and with the milliseconds since the request arrived.
    """
    for attempt in attempts:
        print_plain(f"{attempt.method} {attempt.path} at {attempt.node}, by its clock (ms):")
        for step in attempt.trace:
            print_plain(f"{step.ns / MILLISECOND:10.3f}  {step.node:<4} {_describe_trace_step(step)}")
        if attempt.code and not attempt.trace:
            print_plain(attempt.message if attempt.status else f"{'':10}  no response: {attempt.message}")


def _describe_trace_step(step: Step) -> str:
    if step.step == "redirected":
        return f"does not lead: redirected to {step.to}" if step.to else "knows no leader"
    # If the step needed a quorum, as a commit does, `step.by` lists the nodes that acknowledged it.
    if step.by:
        return f"{step.step} by {', '.join(step.by)}: {len(step.by)} of {step.members}"
    if step.step in TRACE_STEP_TEMPLATES:
        return TRACE_STEP_TEMPLATES[step.step].format(step)
    return step.step
