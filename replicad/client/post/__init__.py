"""Streaming posts to the master. See :mod:`replicad.client.post.poster` for an overview."""
