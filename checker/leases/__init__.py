"""Checks leases and keys with a time to live: never early, and gone in the end."""
