"""The yardstick: a small Raft store that misbehaves on request, and what Splitbrain must say about each behaviour."""
