"""What `splitbrain new system` writes for a start: an adapter with comments, and a small store that it runs."""
