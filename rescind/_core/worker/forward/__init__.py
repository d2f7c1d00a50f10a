"""Runs a step's call, and records its attempt and outcome."""
