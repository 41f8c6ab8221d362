"""The client for the protocol of PostgreSQL."""
