"""Varied SQL: equivalent statements and schemas for the steps of transactions. It needs no database library."""
