"""Declares the help text and the options of `splitbrain kv`."""

from typing import Annotated, NamedTuple

import typer

from splitbrain.harness.commands.terminal_output import JsonOption
from splitbrain.raftnode.bodies import PAGE_ITEMS


class _KvSubcommand(NamedTuple):
    arguments: str
    description: str


SUBCOMMANDS = {
    "get": _KvSubcommand("KEY", "read a value"),
    "put": _KvSubcommand("KEY VALUE", "write a value"),
    "cas": _KvSubcommand("KEY OLD NEW", "write NEW if the value is OLD"),
    "append": _KvSubcommand("KEY ELEMENT", "append to a list"),
    "delete": _KvSubcommand("KEY", "delete a key"),
    "scan": _KvSubcommand("PREFIX", "list the keys with this prefix, and their values"),
    "txn": _KvSubcommand("JSON", "compare values, then write all or nothing"),
    "batch": _KvSubcommand("JSON", "send several operations in one request"),
    "status": _KvSubcommand("", "show each node's role, log and disk"),
    "log": _KvSubcommand("NODE", "show the last entries of a node's log"),
    "snapshot": _KvSubcommand("NODE", "make a node write a snapshot"),
    "transfer": _KvSubcommand("NODE", "make a node the leader"),
    "members": _KvSubcommand("NODE", "list the members that a node knows of"),
    "join": _KvSubcommand("NODE", "add a node to the members"),
    "leave": _KvSubcommand("NODE", "remove a node from the members"),
    "change": _KvSubcommand("JSON", "add and remove several members at once"),
}
SUBCOMMAND_HELP = "\n".join(
    f"  {f'{name} {subcommand.arguments}':<20}{subcommand.description}" for name, subcommand in SUBCOMMANDS.items()
)
HELP = f"""Read and write in a cluster of the built-in Raft store, and change its members.

The command uses the cluster that `splitbrain node` runs, or the one given by --endpoints. A value is treated as JSON if
it is valid JSON, and as a string otherwise.

{SUBCOMMAND_HELP}

Exit status: 0 done, 1 the value is missing or not the expected one, 2 usage error, 4 the request failed or its outcome
is unknown (the message says which).

Examples:
  splitbrain kv put x 5
  splitbrain kv get x --explain
  splitbrain kv scan user/ --limit 10
  splitbrain kv batch '{{"operations": [{{"op": "put", "key": "a", "value": 1}}, {{"op": "get", "key": "b"}}]}}'
  splitbrain kv txn '{{"compare": [{{"key": "a", "op": ">=", "value": 1}}], \
"then": [{{"op": "put", "key": "a", "value": 0}}]}}'
  splitbrain kv change '{{"voters": [{{"id": "n4", "peer": "10.0.0.4:7002", "client": "http://10.0.0.4:7001"}}], \
"remove": ["n1"]}}'
  splitbrain kv get x --endpoints n1=http://127.0.0.1:7600,n2=http://127.0.0.1:7601
"""


class KvArgs(NamedTuple):
    subcommand: Annotated[str, typer.Argument(metavar="COMMAND", help="One of the commands above.")]
    arguments: Annotated[list[str] | None, typer.Argument(metavar="ARGUMENT", help="The command's arguments.")] = None
    endpoints: Annotated[str | None, typer.Option(metavar="n1=URL,...", help="The addresses of the nodes.")] = None
    token_file: Annotated[str, typer.Option(metavar="FILE", help="With --endpoints: the cluster's access token.")] = ""
    authority: Annotated[
        str, typer.Option(metavar="FILE", help="With --endpoints: the CA certificate that signed those of the nodes.")
    ] = ""
    stale: Annotated[
        bool, typer.Option("--stale", help="With get or scan: read the local state of any node, which may be stale.")
    ] = False
    after: Annotated[str, typer.Option(help="With scan: list only the keys after this one.")] = ""
    limit: Annotated[int, typer.Option(help="With scan or log: the maximum number of keys or entries.")] = PAGE_ITEMS
    seconds: Annotated[float, typer.Option("--timeout", help="Give up after this many seconds.")] = 10.0
    explain: Annotated[
        bool, typer.Option("--explain", help="Print each step of the request, with its node and time.")
    ] = False
    json: JsonOption = False
