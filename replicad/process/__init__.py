"""Support for long-running programs: log lines and events, the journal, systemd, SIGHUP, standard streams."""
