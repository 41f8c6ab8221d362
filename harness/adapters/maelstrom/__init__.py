"""Runs programs that speak Maelstrom's protocol as a store under test."""
