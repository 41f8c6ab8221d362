"""The simulated environment: virtual time, hosts, network, disks and clocks."""
