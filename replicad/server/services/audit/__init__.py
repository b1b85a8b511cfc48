"""Generate a node's audit events and queue them for delivery to the master."""
