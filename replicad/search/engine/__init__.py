"""Evaluate a search in steps, on splits and on records. Its state is picklable, so any child can run the next step."""
