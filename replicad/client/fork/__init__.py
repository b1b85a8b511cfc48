"""gRPC calls of a forked client, through a helper process (docs/understand/adr/0033)."""
