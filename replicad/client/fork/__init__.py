"""Relay a forked client's RPCs through a helper process (docs/internals/adr/0033)."""
