"""What the terminal and the first screen of a report say about a violation."""
