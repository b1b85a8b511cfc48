"""Names in gRPC's health service (https://grpc.io/docs/guides/health-checking/)."""

CHECK = "/grpc.health.v1.Health/Check"
POSTS = "replicad.posts"  # the service that is SERVING if a post with the default write concern can commit
