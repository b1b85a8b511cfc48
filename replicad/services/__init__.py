"""The features of a node."""
