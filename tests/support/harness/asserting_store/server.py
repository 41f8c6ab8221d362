"""The tutorial's store, with assertions of the Antithesis SDK. Its arguments are BUG STORE_FILE STORE_ARGUMENTS..."""

import itertools
import os
import runpy
import sys
import threading
import time
from pathlib import Path

from antithesis import catalog
from antithesis.assertions import always, always_or_unreachable, reachable, sometimes, unreachable

BUG, STORE, _, FOLDER, *_ = sys.argv[1:]


def repair():
    always(False, "a repair keeps the log")
    always_or_unreachable(False, "a repair ends")
    unreachable("a repair fails")


def tick():
    """Writes lines under every fault."""
    started = time.time_ns()
    for number in itertools.count():
        reachable(f"tick {started} {number}")
        time.sleep(0.05)


catalog.register(catalog.scan_source(Path(__file__).read_text(), "server.py"))
log = Path(FOLDER, "log.jsonl")
is_restart = log.exists() and log.stat().st_size > 0
sometimes(is_restart, "a node restarts")
sometimes(False, "a <b>snapshot</b> | is sent")
details = {"login": os.environ.get("LOGIN"), "note": "<script>alert(1)</script>"}
always(not (is_restart and BUG == "restart"), "the log/index <i>never</i> falls", details)
if BUG == "start":
    unreachable("the settings are invalid")
    sys.exit(1)
if BUG == "ticks":
    threading.Thread(target=tick, daemon=True).start()
sys.argv = sys.argv[2:]
runpy.run_path(STORE)
