"""Socket, event loop and gRPC utilities shared by clients and nodes, and the clients of outside services."""
