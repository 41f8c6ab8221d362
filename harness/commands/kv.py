"""`splitbrain kv`: reads, writes, changes of members and the state of the nodes, from the shell."""

from __future__ import annotations

import math
import os
from contextlib import suppress
from typing import Annotated, Any, TypeVar

import msgspec
import typer
from rich.markup import escape

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters.dev_cluster import DevClusterAccess, read_dev_cluster_access
from splitbrain.harness.commands.output import Json, as_json, console
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.raftnode.access import read_token
from splitbrain.raftnode.bodies import PAGE_ITEMS, BatchBody, ChangeBody, Status, TxnBody
from splitbrain.raftnode.client import Attempt, CasMismatchError, Client, KvError, NodeBody, Step

COMMANDS = {  # name -> its arguments, and what it does
    "get": ("KEY", "read a value"),
    "put": ("KEY VALUE", "write a value"),
    "cas": ("KEY OLD NEW", "write NEW if the value is OLD"),
    "append": ("KEY ELEMENT", "append to a list"),
    "delete": ("KEY", "delete a key"),
    "scan": ("PREFIX", "list the keys that begin so, with their values"),
    "txn": ("JSON", "compare values, then write all or nothing"),
    "batch": ("JSON", "send several operations in one request"),
    "status": ("", "show each node's role, log and disk"),
    "log": ("NODE", "show the last entries of a node's log"),
    "snapshot": ("NODE", "make a node write a snapshot"),
    "transfer": ("NODE", "make a node the leader"),
    "members": ("NODE", "list the members, as a node knows them"),
    "join": ("NODE", "add a node to the members"),
    "leave": ("NODE", "remove a node from the members"),
    "change": ("JSON", "add and remove several members at once"),
}
TABLE = "\n".join(f"  {f'{name} {arguments}':<20}{says}" for name, (arguments, says) in COMMANDS.items())
HELP = f"""Read and write in a cluster of the built-in Raft store, and change its members.

It uses the cluster that `splitbrain node` runs, or the one given by --endpoints. A value is JSON if it can be read as JSON, else a string.

{TABLE}

Exit status: 0 done, 1 the value is missing or not the expected one, 2 wrong usage, 4 failed, or the outcome is unknown (the message says which).

Examples:
  splitbrain kv put x 5
  splitbrain kv get x --explain
  splitbrain kv scan user/ --limit 10
  splitbrain kv batch '{{"operations": [{{"op": "put", "key": "a", "value": 1}}, {{"op": "get", "key": "b"}}]}}'
  splitbrain kv txn '{{"compare": [{{"key": "a", "op": ">=", "value": 1}}], "then": [{{"op": "put", "key": "a", "value": 0}}]}}'
  splitbrain kv change '{{"voters": [{{"id": "n4", "peer": "10.0.0.4:7002", "client": "http://10.0.0.4:7001"}}], "remove": ["n1"]}}'
  splitbrain kv get x --endpoints n1=http://127.0.0.1:7600,n2=http://127.0.0.1:7601
"""
NOT_AS_EXPECTED = 1
STEPS = {  # what a node did with a request, as --explain says it; other steps are called by their names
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
    "answered": "answered with status {0.status}",
}

T = TypeVar("T")


def command(
    what: Annotated[str, typer.Argument(metavar="COMMAND", help="One of the commands above.")],
    words: Annotated[list[str] | None, typer.Argument(metavar="ARGUMENT", help="Its arguments.")] = None,
    endpoints: Annotated[str | None, typer.Option(metavar="n1=URL,...", help="The addresses of the nodes.")] = None,
    token_file: Annotated[str, typer.Option(metavar="FILE", help="With --endpoints: the cluster's access token.")] = "",
    authority: Annotated[
        str,
        typer.Option(metavar="FILE", help="With --endpoints: the certificate that signed those of the nodes."),
    ] = "",
    stale: Annotated[
        bool, typer.Option("--stale", help="With get, scan: read the local state of any node, which may be stale.")
    ] = False,
    after: Annotated[str, typer.Option(help="With scan: only keys after this one.")] = "",
    limit: Annotated[int, typer.Option(help="With scan, log: the largest number of keys or entries.")] = PAGE_ITEMS,
    seconds: Annotated[float, typer.Option("--timeout", help="Give up after this many seconds.")] = 10.0,
    explain: Annotated[
        bool, typer.Option("--explain", help="Print each step of the request, with its node and time.")
    ] = False,
    json: Json = False,
) -> None:
    require_known_name("kv command", what, COMMANDS)
    arguments = words or []
    if len(arguments) != len(COMMANDS[what][0].split()):
        wanted, given = COMMANDS[what][0] or "nothing", " ".join(arguments) or "nothing"
        raise UsageError(f"kv {what} takes {wanted}, not {given}; see `splitbrain kv --help`")
    _require_text(*arguments, after)
    if not 0 < seconds < math.inf:
        raise UsageError(f"--timeout must be a number of seconds above 0, not {seconds:g}")
    found = read_dev_cluster_access()
    urls = _parse(endpoints) if endpoints else found.urls
    if endpoints:
        found = DevClusterAccess(urls, _token(token_file), authority)
    if not urls:
        raise UsageError("no cluster runs here; start one with `splitbrain node`, or give --endpoints")
    attempts: list[Attempt] = []
    told = attempts.append if explain else None
    try:
        client = Client(urls, deadline_seconds=seconds, on_attempt=told, token=found.token, authority=found.authority)
        with client:
            answer = _do(client, what, arguments, list(urls), stale=stale, after=after, limit=limit)
    except CasMismatchError as error:
        answer = {"swapped": False, "actual": error.actual}
    except KvError as error:
        if error.code.startswith("bad-") or error.code == "too-large":
            raise UsageError(str(error)) from error
        if explain and not json:
            _tell_lives(attempts)
        raise ClusterError("; ".join([str(error), *getattr(error, "__notes__", ())])) from error
    lives = [attempt for attempt in attempts if attempt.path != "/sessions"]
    if json:
        as_json({**answer, "attempts": lives} if explain else answer)
    else:
        _tell(answer)
        _tell_lives(lives)
    if False in [answer.get(name) for name in ("found", "existed", "swapped", "succeeded")]:
        raise typer.Exit(NOT_AS_EXPECTED)


def _require_text(*words: str) -> None:
    """Raises UsageError for bytes that are no UTF-8: Python hands them on as halves of surrogate pairs (PEP 383)."""
    for word in words:
        try:
            word.encode()
        except UnicodeEncodeError:
            raise UsageError(f"keys and values are text in UTF-8, not {os.fsencode(word)!r}") from None


def _token(path: str) -> str:
    try:
        return read_token(path).decode() if path else ""
    except (OSError, ValueError) as error:
        raise UsageError(f"--token-file: {error}") from error


def _parse(text: str) -> dict[str, str]:
    urls = {}
    for part in text.split(","):
        name, sign, url = part.strip().partition("=")
        if not (name and sign and url.startswith(("http://", "https://"))):
            raise UsageError(f"--endpoints must be n1=http://HOST:PORT,n2=..., not {part!r}")
        urls[name] = url
    return urls


def _do(
    client: Client, what: str, words: list[str], nodes: list[str], *, stale: bool, after: str, limit: int
) -> dict[str, Any]:
    if what in {"members", "snapshot", "join", "log"}:
        require_known_name("node", words[0], nodes)
    match what:
        case "get":
            found = client.get(words[0], stale=stale)
            return {"found": False} if found is None else {"value": found.value, "index": found.index}
        case "put":
            return {"index": client.put(words[0], _value(words[1]))}
        case "cas":
            return {"swapped": True, "index": client.cas(words[0], _value(words[1]), _value(words[2]))}
        case "append":
            return {"length": client.append(words[0], _value(words[1]))}
        case "delete":
            return {"existed": client.delete(words[0])}
        case "scan":
            page = client.scan(words[0], after=after, limit=limit, stale=stale)
            return {"items": {item.key: item.value for item in page.items}, "next": page.next}
        case "txn":
            body = _body(words[0], TxnBody)
            done = client.txn(body.compare, body.then, body.otherwise)
            return {"succeeded": done.succeeded, "results": done.results, "index": done.index}
        case "members":
            return msgspec.structs.asdict(client.members(words[0]))
        case "snapshot":
            return {"applied": client.snapshot(words[0])}
        case "leave":
            client.change(remove=words)
            return {"changed": True}
        case "join" | "change":
            joins = ChangeBody(voters=(NodeBody(words[0]),))
            _change(client, joins if what == "join" else _body(words[0], ChangeBody), nodes)
            return {"changed": True}
        case "log":
            part = client.log(words[0], limit=limit)
            shown = {f"{entry.index}@{entry.term}": entry.command for entry in part.entries}
            return {"commit": part.commit, "applied": part.applied, "durable": part.durable, "entries": shown}
        case "transfer":
            return {"leader": client.transfer(words[0])}
        case "batch":
            return {"results": client.batch(_body(words[0], BatchBody).operations)}
        case _:
            return {node: _status(client, node) for node in nodes}


def _change(client: Client, change: ChangeBody, nodes: list[str]) -> None:
    """Changes the members. Refuses new ones whom nobody would find: the cluster would wait for them, and keep them as learners.

    Those of `nodes` may be known to each other without an address in the change, as in the cluster of `splitbrain node`.
    """
    unplaced = [each.id for each in (*change.voters, *change.learners) if not each.peer and each.id not in nodes]
    if unplaced and (votes := _votes(client, nodes)) and (new := [id_ for id_ in unplaced if id_ not in votes]):
        body = f'{{"id": "{new[0]}", "peer": "HOST:PORT"}}'
        raise UsageError(f"{new[0]} is new: give the address at which its peers reach it, as {body}")
    try:
        client.change(change.voters, change.learners, change.remove)
    except KvError as error:
        votes = _votes(client, nodes)
        for learner in [each.id for each in change.voters if votes.get(each.id) is False]:
            until = "is still a learner, and becomes a voter only once it has caught up"
            error.add_note(f"{learner} {until}; `splitbrain kv leave {learner}` removes it")
        raise


def _votes(client: Client, nodes: list[str]) -> dict[str, bool]:
    """Who is a member, and whether with a vote, by the newest configuration that a node tells; {}: none tells one."""
    told = []
    for node in nodes:
        with suppress(KvError):
            told.append(client.members(node))
    newest = max(told, key=lambda each: each.index, default=None)
    return {member.id: member.vote for member in newest.members} if newest else {}


class _Silent(msgspec.Struct):
    """In the place of the status of a node that tells none."""

    error: str


def _status(client: Client, node: str) -> Status | _Silent:
    try:
        return client.status(node)
    except KvError as error:
        return _Silent(str(error))


def _body(word: str, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(word, type=kind)
    except msgspec.DecodeError as error:
        raise UsageError(f"{word} is not valid here: {error}; see `splitbrain kv --help`") from error


def _value(word: str) -> Any:
    try:
        return msgspec.json.decode(word)
    except msgspec.DecodeError:
        return word


def _tell(answer: dict[str, Any]) -> None:
    for name, value in answer.items():
        match value:
            case Status():
                shown = _standing(value)
            case _Silent():
                shown = value.error
            case _:
                shown = msgspec.json.encode(value).decode()
        console().print(f"{name}: {escape(shown)}")


def _standing(status: Status) -> str:
    """What a person wants to know of a node; --json has the rest."""
    leader = f"{status.leader} leads" if status.leader else "knows no leader"
    role = f"{status.role} in term {status.term}, {leader}"
    if status.leader_since_ms is not None:
        role = f"leader of term {status.term} for {status.leader_since_ms / 1000:.1f} s"
    log = f"log up to {status.last}, committed up to {status.commit}, applied up to {status.applied}"
    disk = f"disk {status.disk}{f' ({status.disk_error})' if status.disk_error else ''}"
    lost_disk = "; {0} has lost its disk and is ignored: `splitbrain kv leave {0}`, then `kv join {0}`"
    lost = "".join(map(lost_disk.format, status.ignored))
    problems = "".join(f"; {problem}" for problem in status.problems)
    return f"{role}; members {', '.join(status.members)}; {log}; {disk}; process {status.pid}{lost}{problems}"


# --- the life of a request ---------------------------------------------------------------------------------------------------


def _tell_lives(attempts: list[Attempt]) -> None:
    """Each attempt with the steps that its node told, a line each: milliseconds since it came, where, and what."""
    for attempt in attempts:
        screen = console()
        screen.print(escape(f"{attempt.method} {attempt.path} at {attempt.node}, by its clock (ms):"))
        for step in attempt.trace:
            screen.print(escape(f"{step.ns / 1e6:10.3f}  {step.node:<4} {_sentence(step)}"))
        if attempt.code and not attempt.trace:
            screen.print(escape(f"{'':10}  no answer: {attempt.message}" if not attempt.status else attempt.message))


def _sentence(step: Step) -> str:
    if step.step == "redirected":
        return f"does not lead: redirected to {step.to}" if step.to else "knows no leader"
    if step.by:  # committed or confirmed
        return f"{step.step} by {', '.join(step.by)}: {len(step.by)} of {step.members}"
    return STEPS[step.step].format(step) if step.step in STEPS else step.step
