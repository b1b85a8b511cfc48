"""Accept posts and acknowledge them once their write concern is met.

``service`` implements the three RPCs, ``stream`` reads frames from a gRPC stream, ``intake`` checks each frame against
the limits and submits it to the master, and ``results`` buffers the results until the client reads them.
"""
