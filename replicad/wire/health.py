"""Names in gRPC's health service (https://grpc.io/docs/guides/health-checking/)."""

POSTS = "replicad.posts"  # the service that is SERVING if a post with the default write concern can commit
SYNC = "replicad.sync"  # the service that is SERVING if the node has the log, and stores new records in time
MASTER = "replicad.master"  # the service that is SERVING on the master, if POSTS is
