"""Clients for standard protocols. An adapter inherits one, and only has to start the nodes."""
