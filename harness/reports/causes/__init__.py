"""What a report says about the events before a violation."""
