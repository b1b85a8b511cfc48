"""Single-machine comparisons with other systems. See benchmarks/README.md for the method."""
