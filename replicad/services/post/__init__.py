"""Accept messages, and answer when enough nodes have them.

A *frame* is the messages of one request. ``service`` has the three methods. ``stream`` reads the frames of a stream,
``intake`` checks each frame against the limits and submits it to the master, and ``results`` holds the answers until
the client takes them.
"""
