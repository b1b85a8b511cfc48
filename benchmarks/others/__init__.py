"""Compare replicad with other systems on one machine: ``python -m benchmarks.others`` (benchmarks/README.md)."""
