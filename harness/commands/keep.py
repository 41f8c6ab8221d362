"""Implements `splitbrain keep`, which saves a failure as a regression test that campaigns run first."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from splitbrain.harness.campaigns.regressions import choose_regressions_file, save_failure_as_regression_test
from splitbrain.harness.commands.terminal_output import JsonOption, ResultsOption, print_json, print_plain
from splitbrain.harness.failures.replay_scenario_loader import SCENARIO_FILE
from splitbrain.harness.run_dir import find_run_folder, relative_to_cwd

HELP = """Keep a failure as a regression test.

The command adds the run to a campaign file, either as its seed and settings or as its scenario. Campaigns that name
this file run it first. A scenario from `shrink` is repeated often enough to show the failure again.

The test uses the build of the run. For a failure in your own working tree, that build is `current`, which means the
tree as it is when the campaign runs.

Examples:
  splitbrain keep my_store-stale-read
  splitbrain keep latest-violation
  splitbrain campaign regressions.toml
"""


def keep_failure_as_regression_test(
    run: Annotated[
        str,
        typer.Argument(metavar="RUN", help="The run's folder or name, `latest-violation`, or the output of `shrink`."),
    ],
    to: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE",
            help="The campaign file to add the test to. Default: the one that the failure's campaign reads,"
            " otherwise regressions.toml in the folder `campaigns` if it exists, otherwise in the working directory.",
        ),
    ] = None,
    results: ResultsOption = "results",
    json: JsonOption = False,
) -> None:
    source = Path(run) if _is_shrink_output(Path(run)) else find_run_folder(Path(results), run)
    file = to or choose_regressions_file(source, Path(results))
    added_text = save_failure_as_regression_test(source, file)
    if json:
        print_json({"file": str(file), "added": added_text})
        return
    if added_text:
        print_plain(f"added to {relative_to_cwd(file)}:\n\n{added_text}")
    else:
        print_plain(f"{relative_to_cwd(file)} has it already")
    print_plain(f'campaigns in the same folder run it first if their file has this line: regressions = "{file.name}"')


def _is_shrink_output(path: Path) -> bool:
    """Returns whether the path looks like the output of `splitbrain shrink`.

    That output is either a single file, or a folder that contains a scenario file but no run.json.
    """
    return path.is_file() or ((path / SCENARIO_FILE).is_file() and not (path / "run.json").is_file())
