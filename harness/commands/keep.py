"""Implements `splitbrain keep`, which saves a failure as a regression test that campaigns run first."""

from __future__ import annotations

from pathlib import Path

from splitbrain.harness.campaigns.regressions import choose_regressions_file, save_failure_as_regression_test
from splitbrain.harness.commands.declarations.keep import KeepArgs
from splitbrain.harness.commands.terminal_output import print_json, print_plain
from splitbrain.harness.failures.replay_scenario_loader import SCENARIO_FILE
from splitbrain.harness.run_dir import find_run_folder, relative_to_cwd


def keep_failure_as_regression_test(args: KeepArgs) -> None:
    source = Path(args.run) if _is_shrink_output(Path(args.run)) else find_run_folder(Path(args.results), args.run)
    file = args.to or choose_regressions_file(source, Path(args.results))
    added_text = save_failure_as_regression_test(source, file)
    if args.json:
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
