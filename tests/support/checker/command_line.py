"""Runs `splitbrain check` in the test's own process."""

from splitbrain.harness.__main__ import run_command_line


def run_check(arguments: list[str]) -> int:
    return run_command_line(["check", *arguments])
