"""Serve search requests. This package runs in the node, and sends the engine's steps to child processes."""
