"""Build and track the splits. ``writer`` and ``documents`` run in a child process, and the rest in the node."""
