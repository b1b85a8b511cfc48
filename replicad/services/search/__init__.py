"""Find records by author, header, word and time."""
