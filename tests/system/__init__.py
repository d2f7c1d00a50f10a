"""Whole-system tests: fault matrices, model-based tests, load and conformance reports."""
