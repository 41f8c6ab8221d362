"""Implements `splitbrain visualise`, which writes a page that plays a run step by step."""

from __future__ import annotations

from pathlib import Path

from splitbrain.harness.commands.declarations.visualise import VisualiseArgs
from splitbrain.harness.commands.terminal_output import (
    print_json,
    print_notice,
    print_plain,
)
from splitbrain.harness.reports.animation.page import write_run_animation_page
from splitbrain.harness.run_dir import VISUALISER_FILE, find_run_folder
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import JSON_DECODE_ERRORS


def write_run_visualisation(args: VisualiseArgs) -> None:
    folder = find_run_folder(Path(args.out), args.run)
    page = folder / VISUALISER_FILE
    if page.is_file() and not any(folder.glob("nodes/*/*")):
        # Keep the existing animation page. It was generated from the nodes' files, which have since been deleted, so a
        # new page would show less.
        print_notice(f"the files of the nodes were deleted, so {page.name} stays as it is")
    else:
        try:
            page = write_run_animation_page(folder)
        except JSON_DECODE_ERRORS as error:
            raise UsageError(f"{folder / 'run.json'} is damaged, so nothing can be played: {error}") from error
    if args.json:
        print_json({"run": str(folder), "page": str(page)})
    else:
        print_plain(str(page))
