"""Tests for replicad.core. This is a package so that other directories can reuse its module names."""
