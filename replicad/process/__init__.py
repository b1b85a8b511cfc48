"""Support for long-running programs: logging, systemd integration, SIGHUP handling and standard stream output."""
