"""Posts on a stream to the master. :mod:`replicad.client.post.poster` describes the way of a post."""
