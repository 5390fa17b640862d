"""Tests `fencelock.django` and `fencelock.sqlalchemy` on real databases."""
