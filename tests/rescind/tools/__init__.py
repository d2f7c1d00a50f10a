"""Tests of the bundled tools, each against a real server of its system."""
