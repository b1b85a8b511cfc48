"""Checkpoints, their cosignatures, and receipts."""
