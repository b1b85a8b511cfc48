"""Delete expired records."""
