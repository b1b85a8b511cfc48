"""Drop the records that have expired."""
