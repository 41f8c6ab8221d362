"""Workloads define which operations clients send, when they send them, and which model checks the history."""
