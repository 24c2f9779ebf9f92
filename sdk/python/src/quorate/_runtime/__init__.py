"""Sockets, waits and background tasks: all that differs between the engines of the two clients."""
