"""Simulates the environment of a cluster: virtual time, hosts, network, disks and clocks."""
