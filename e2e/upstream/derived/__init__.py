"""The generators and checks of derive.py, one module for each."""
