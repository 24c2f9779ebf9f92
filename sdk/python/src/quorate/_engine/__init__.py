"""Carries out the rules of `_core` with httpx. An engine is used only on its own event loop."""
