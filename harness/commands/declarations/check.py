"""Declares the help text and the options of `splitbrain check`."""

from pathlib import Path
from typing import Annotated, NamedTuple

import typer

from splitbrain.harness.commands.terminal_output import JsonOption, TrustOption

HELP = """Decide whether a recorded history is linearizable, or whether its transactions are consistent.

The format is detected from the content. Supported are the JSON lines that runs write; Jepsen's EDN, history.txt and
logs; elle-cli's JSON; Porcupine's logs and pages; LiMo's logs; the reports of etcd's robustness tests; and tables (CSV,
XLSX, Parquet). Files may be gzipped. Parts of the input that the check does not use are listed as ignored.

In the folder of a run, each workload is checked separately. A folder from Jepsen's store, or of etcd's reports, counts
as one history.

Exit status: 0 valid, 1 invalid, 2 usage error or unreadable file, 3 unknown. With several files, the worst result
counts: invalid, then unreadable, then unknown, then valid. After Ctrl-C, the result so far is printed, and the status
is 1 if a violation was proved, otherwise 3.

Examples:
  splitbrain check results/latest
  splitbrain check results/latest --workload append
  splitbrain check results/latest --consistency read-after-write
  splitbrain check history.edn --model register --init 0 --json
  splitbrain check history.jsonl --model my_models.py:Registers
  splitbrain check requests.csv --field bucket=key --field endpoint=ignored
  splitbrain check nightly/*.jsonl --budget 600 --memory 4GiB
  splitbrain check history.jsonl --follow --idle 60
  splitbrain check history.edn --report
"""

# `rich_help_panel` starts a new section in `--help`. The options that follow are listed in the same section.
ModelOption = Annotated[
    str | None,
    typer.Option(
        rich_help_panel="What is correct",
        help="The model: a name from `list models`, or FILE.py:NAME for your own."
        " Default: the workload's model, or one that fits the history's operations.",
    ),
]
InitOption = Annotated[
    str | None, typer.Option(help="The initial value as JSON, nil, or unknown (any value). Default: the model's.")
]
MeaningOption = Annotated[
    list[str] | None,
    typer.Option(help="How to interpret results or versions that are ambiguous, such as add=old or cas=strict."),
]
FieldOption = Annotated[
    list[str] | None,
    typer.Option(
        metavar="NAME=ROLE",
        help="What a field or column means, such as bucket=key, body=result or ttl=ignored. May be repeated.",
    ),
]
CheckConsistencyOption = Annotated[
    str | None,
    typer.Option(
        help="The consistency model. For transactions: Elle's name, such as snapshot-isolation. For registers and"
        " sets: read-after-write. For a run: any level of `run --consistency`. Default: the run's, or the strictest."
    ),
]
LinearizableKeysOption = Annotated[
    bool,
    typer.Option(
        "--linearizable-keys", help="For list-append and rw-register: assume that each key by itself is linearizable."
    ),
]
LinearizableOption = Annotated[
    bool,
    typer.Option(
        "--linearizable",
        help="For set-full, bank, total-queue and comments: require a linearizable history."
        " The default is Jepsen's check, which requires less.",
    ),
]
NegativeBalancesOption = Annotated[bool, typer.Option("--negative-balances", help="For bank: allow negative balances.")]
OrderOption = Annotated[
    str | None,
    typer.Option(
        help="Which to trust if the timestamps contradict the order of the events: events or time."
        " Default: reject the history if the verdict depends on it."
    ),
]
FormatOption = Annotated[
    str | None,
    typer.Option("--format", rich_help_panel="The file", help="The file's format, if it is not detected correctly."),
]
AllowTornTailOption = Annotated[
    bool, typer.Option("--allow-torn-tail", help="Ignore an incomplete last line instead of rejecting the file.")
]
FollowOption = Annotated[
    bool,
    typer.Option("--follow", help="Check a JSON lines file while it is being written, until the first violation."),
]
IdleOption = Annotated[float, typer.Option(help="With --follow: stop when nothing was written for this many seconds.")]
CheckBudgetOption = Annotated[
    float,
    typer.Option(
        "--budget",
        rich_help_panel="Limits",
        help="Stop after this many seconds, including the time for reading. The verdict is then unknown.",
    ),
]
MemoryOption = Annotated[
    str, typer.Option(help="The memory limit for reading the history, and again for the search, such as 500MB or 2GiB.")
]
StepsOption = Annotated[
    int | None, typer.Option(help="Stop after this many steps. Unlike seconds, steps are the same on every machine.")
]
WorkersOption = Annotated[
    int | None, typer.Option(help="Number of processes that check keys in parallel. Default: one per core.")
]
WitnessOption = Annotated[
    Path | None,
    typer.Option(
        rich_help_panel="Results",
        help="If the history is valid, write an order of its operations that proves it to this file.",
    ),
]
ReportOption = Annotated[bool, typer.Option("--report", help="Write a page that shows the operations and the verdict.")]
ReportFolderOption = Annotated[
    str, typer.Option("--out", "--results", help="With --report: the folder with all results.")
]


class CheckArgs(NamedTuple):
    context: typer.Context
    files: Annotated[list[Path], typer.Argument(metavar="FILE", help="Histories, or folders of runs.")]
    model: ModelOption = None
    workload: Annotated[str | None, typer.Option(help="Check only this workload.")] = None
    init: InitOption = None
    meaning: MeaningOption = None
    consistency: CheckConsistencyOption = None
    linearizable_keys: LinearizableKeysOption = False
    linearizable: LinearizableOption = False
    negative_balances: NegativeBalancesOption = False
    order: OrderOption = None
    format_: FormatOption = None
    field: FieldOption = None
    allow_torn_tail: AllowTornTailOption = False
    follow_: FollowOption = False
    idle: IdleOption = 5.0
    seconds: CheckBudgetOption = 60.0
    memory: MemoryOption = "1GiB"
    steps: StepsOption = None
    workers: WorkersOption = None
    witness: WitnessOption = None
    trust: TrustOption = None
    report: ReportOption = False
    out: ReportFolderOption = "results"
    json: JsonOption = False
