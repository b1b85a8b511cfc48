"""The process boundary: a pool of children that run pickled tasks. It knows nothing about searches."""
