"""Listing, tailing and counting records. See :mod:`replicad.client.read.reading` for an overview."""
