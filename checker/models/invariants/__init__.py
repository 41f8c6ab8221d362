"""Models that check invariants of the responses, without searching for an order."""
