"""Runs the tests under Wine, and tests what only Windows needs. Start with the script `run`."""
