"""Share CPU time, memory and other limited resources fairly among callers."""
