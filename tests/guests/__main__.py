"""Boots Debian's kernels under QEMU, and tests each of Splitbrain's mechanisms there as an ordinary user."""

import argparse
import os
import shlex
import signal
import sys
import tempfile
from pathlib import Path

from splitbrain.harness.cache_directory import cache_folder
from tests.guests.catalog import GUESTS, Guest
from tests.guests.debian_archive import DEFAULT_MIRROR
from tests.guests.emulator import build_qemu_command, run_emulator
from tests.guests.host_tools import GuestError, require_packages
from tests.guests.images import ImageCache, build_project_disk

CACHE_FOLDER = cache_folder() / "guests"


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m tests.guests",
        description=__doc__,
        epilog=f"Downloads are kept in {CACHE_FOLDER}. Remove that folder to get Debian's current kernels.",
    )
    parser.add_argument("guests", nargs="*", metavar="GUEST", help=f"{', '.join(GUESTS)} (default: all, in turn)")
    job = parser.add_mutually_exclusive_group()
    job.add_argument("-k", default="", metavar="EXPRESSION", help="select tests, as in pytest")
    job.add_argument("--command", help="run this shell command instead of the tests; the source is in /project")
    parser.add_argument("--mirror", default=DEFAULT_MIRROR, metavar="URL", help="default: %(default)s")
    parser.add_argument("--timeout", type=float, default=1800, metavar="SECONDS", help="per boot (default: 1800)")
    arguments = parser.parse_args()
    for name in arguments.guests:
        if name not in GUESTS:
            parser.error(f"there is no guest {name}: choose from {', '.join(GUESTS)}")
    return arguments


def run_job(guest: Guest, job: str, cache: ImageCache, timeout_seconds: float) -> int:
    require_packages(guest.architecture)
    root, kernel = cache.prepare_root(guest.architecture), cache.prepare_kernel(guest)
    with tempfile.TemporaryDirectory() as scratch:
        print("copying the working tree, and building the stores")
        project_disk = build_project_disk(guest.architecture, job, Path(scratch))
        print(f"booting the kernel of {guest.kernel_suite} for {guest.architecture.name}")
        return run_emulator(build_qemu_command(guest.architecture, root, kernel, project_disk), timeout_seconds)


def describe_time_since(start: os.times_result) -> str:
    now = os.times()
    cpu_seconds = now.children_user + now.children_system - start.children_user - start.children_system
    return f"{now.elapsed - start.elapsed:.0f} s, with {cpu_seconds:.0f} s of CPU time"


def main() -> int:
    arguments = parse_arguments()
    job = arguments.command or f"cd /project/tests/guests/inside && python3 -m pytest -k {shlex.quote(arguments.k)}"
    cache = ImageCache(CACHE_FOLDER, arguments.mirror)
    summary = []
    has_failed = False
    for name in arguments.guests or GUESTS:
        start = os.times()
        try:
            status = run_job(GUESTS[name], job, cache, arguments.timeout)
        except GuestError as error:
            print(f"{name}: {error}", file=sys.stderr)
            status = 1
        has_failed |= status != 0
        summary.append(f"{name}: {'FAILED' if status else 'passed'} after {describe_time_since(start)}")
    print(*summary, sep="\n")
    return int(has_failed)


if __name__ == "__main__":
    os.umask(0o022)  # The guest's user must be able to read what is unpacked here.
    sys.stdout.reconfigure(line_buffering=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("interrupted")
