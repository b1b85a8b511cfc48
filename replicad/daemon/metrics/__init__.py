"""The metrics port of a node: /metrics for Prometheus, /livez and /readyz for probes."""
