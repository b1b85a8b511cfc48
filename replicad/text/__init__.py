"""Parse and format text: units, time periods, CSV, JSON and human-readable output."""
