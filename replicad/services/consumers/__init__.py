"""Named readers whose positions are kept in the log."""
