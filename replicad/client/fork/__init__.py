"""Relay a forked client's RPCs through a helper process (docs/understand/adr/0033)."""
