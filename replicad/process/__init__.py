"""What every long-running program needs: log lines and events, the journal, systemd, SIGHUP, standard streams."""
