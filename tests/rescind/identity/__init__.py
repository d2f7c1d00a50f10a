"""Tests of verified identity."""
