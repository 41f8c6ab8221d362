"""The client for the protocol of Redis."""
