"""Runs every step of a clean-up, even if some fail: the end of a cluster, the heal of a fault."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from splitbrain.harness.cluster import ClusterError

CleanupStep = tuple[str, Callable[[], object]]
"""What to call it in a message, and how it is done."""


def run_cleanup_steps(steps: Iterable[CleanupStep]) -> None:
    """Does every step. Raises `ClusterError` after the last one if any of them failed, with the words of all that did."""
    failed: list[tuple[str, Exception]] = []
    for name, step in steps:
        try:
            step()
        except Exception as error:  # noqa: BLE001 - told at the end: what comes next must not depend on it
            failed.append((name, error))
    if failed:
        told = "; ".join(f"{name}: {str(error) or type(error).__name__}" for name, error in failed)
        raise ClusterError(told) from ExceptionGroup("steps that failed", [error for _, error in failed])
