"""The rules of the client, without IO: where a request goes, when it is retried, and what failed."""
