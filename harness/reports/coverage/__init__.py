"""What a report says about the faults that were tried."""
