"""Tests that a reserved port stays available to one node of a dev cluster."""

from __future__ import annotations

import socket

import pytest

from splitbrain.harness.clusters.dev_cluster import HOST, PortReservation


def test_reserved_port_can_be_listened_on_repeatedly_but_not_bound_without_reuseaddr() -> None:
    reservation = PortReservation()
    try:
        # The second listener stands for the node after a restart.
        for _ in range(2):
            with socket.create_server((HOST, reservation.port)) as listener:
                assert listener.getsockname()[1] == reservation.port
        with socket.socket() as other, pytest.raises(OSError, match="in use"):
            other.bind((HOST, reservation.port))
    finally:
        reservation.close()
