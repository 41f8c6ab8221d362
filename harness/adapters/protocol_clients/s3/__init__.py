"""The client for the S3 protocol."""
