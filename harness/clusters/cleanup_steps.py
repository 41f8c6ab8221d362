"""Runs all steps of a clean-up, such as the shutdown of a cluster, even if some of the steps fail."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from splitbrain.harness.cluster import ClusterError

CleanupStep = tuple[str, Callable[[], object]]
"""A step consists of its description for error messages, and the function that performs the step."""


def run_cleanup_steps(steps: Iterable[CleanupStep]) -> None:
    """Runs every step. If any steps failed, raises one `ClusterError` with all their messages at the end."""
    failures: list[tuple[str, Exception]] = []
    for description, perform in steps:
        try:
            perform()
        except Exception as error:  # noqa: BLE001 - The error is raised after the remaining steps have run.
            failures.append((description, error))
    if failures:
        message = "; ".join(f"{description}: {str(error) or type(error).__name__}" for description, error in failures)
        raise ClusterError(message) from ExceptionGroup("steps that failed", [error for _, error in failures])
