"""Protobuf encoding and decoding. The code in ``v1`` is generated from proto/.

Decoders validate all external input and return replicad's own types.
"""
