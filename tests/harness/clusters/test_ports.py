"""Ports that stay a run's own."""

from __future__ import annotations

import socket

import pytest

from splitbrain.harness.clusters.dev_cluster import HOST, PortReservation


def test_a_reserved_port_can_be_listened_on_again_and_again_but_not_be_bound_by_others() -> None:
    reservation = PortReservation()
    try:
        for _ in range(2):  # a node, and the node after its restart
            with socket.create_server((HOST, reservation.port)) as listener:
                assert listener.getsockname()[1] == reservation.port
        with socket.socket() as other, pytest.raises(OSError, match="in use"):
            other.bind((HOST, reservation.port))
    finally:
        reservation.close()
