"""Output formats shared by the command-line tools and the gateway: CSV, JSON and human-readable text."""
