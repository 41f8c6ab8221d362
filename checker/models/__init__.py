"""Sequential specifications (models) of the data types whose histories the checker can check."""
