"""The scale benchmark: how the cost of routine operations grows with the log."""
