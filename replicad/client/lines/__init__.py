"""Post each line of a stream as a message, as ``replicad-cli post --lines`` does. Not a public API.

reading.py reads the lines, ids.py gives them their ids, and posting.py posts them and counts the confirmed ones.
"""
