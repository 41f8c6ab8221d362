"""Determines which session guarantees still held in a history that is not linearizable, and how stale reads were."""
