"""Reads histories from tables: CSV files, spreadsheets and data frames."""
