"""Post each input line as a message, for ``replicad-cli post --lines``. Not a public API.

reading.py reads the lines, ids.py assigns their IDs, defaults.py adds what they omit, and posting.py posts them and
tracks which are confirmed.
"""
