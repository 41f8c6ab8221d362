"""A network without namespaces: intercepts connect() and routes connections through a TCP proxy."""
