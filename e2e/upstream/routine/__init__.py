"""The steps of ../update.py."""
