"""Socket, event loop and gRPC utilities shared by clients and nodes."""
