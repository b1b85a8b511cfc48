"""A node's data directory.

``store`` is the interface of the log, and ``sqlite`` implements it. The other modules know no tables. They handle the
other files of the directory (``lock``, ``quarantine``), or a log as a whole (``backup``, ``restore``, ``verify``).
"""
