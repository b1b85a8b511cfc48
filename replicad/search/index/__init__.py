"""Build and track the splits. ``writer`` and ``documents`` run in child processes, and the rest in the node."""
