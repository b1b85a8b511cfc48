"""The node daemon run by systemd: startup, reload and shutdown."""
