"""What the results of updates mean, and how they are checked."""
