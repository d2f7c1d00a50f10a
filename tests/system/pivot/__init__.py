"""Transfers between two banks, whose deposit is the pivot."""
