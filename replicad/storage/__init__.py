"""A node's data directory.

``store`` defines the log storage interface, and ``sqlite`` implements it. The remaining modules are independent of the
schema: they manage other files in the directory (``lock``, ``quarantine``) or operate on an entire log (``backup``,
``restore``, ``verify``).
"""
