"""Defines the fixtures for the tests of Compose files."""

from __future__ import annotations

import pytest

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.compose.docker_compose_cli import find_compose_command


@pytest.fixture(scope="session")
def compose_program() -> None:
    """Skips the test if Compose is not installed."""
    try:
        find_compose_command()
    except ClusterError as error:
        pytest.skip(str(error))
