"""Accept messages, and answer when enough nodes have them."""
