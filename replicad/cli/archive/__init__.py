"""The archive commands."""
