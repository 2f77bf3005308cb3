"""Measures how the cost of each feature grows with its input. `make growth` runs main.py."""
