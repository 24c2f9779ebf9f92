"""Carries out the rules of `_core` on a runtime. Both clients run these same coroutines.

For `Client`, they run on many threads at once. On a caller's thread, Ctrl-C can end them at any point,
and a signal handler can call the client again. So the engine follows three rules:

- It awaits only its runtime, and never asyncio.
- Shared state changes by single operations on built-in collections, and not under a mutex.
- What others depend on is freed both at the end of a `try` and in its `except`. Ctrl-C could cut a
  `finally` short.
"""
