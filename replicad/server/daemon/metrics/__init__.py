"""A node's metrics port, which serves /metrics for Prometheus and /livez and /readyz for probes."""
