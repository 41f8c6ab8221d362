"""Manages Linux processes: an init process, process trees, seccomp filters, RPC to daemons, and fake clocks."""
