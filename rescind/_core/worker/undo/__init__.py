"""Runs and verifies a step's compensation."""
