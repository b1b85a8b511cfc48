"""Posts on a stream to the master. :mod:`replicad.client.post.poster` describes how a post is sent."""
