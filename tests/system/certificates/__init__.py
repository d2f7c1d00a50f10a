"""Conformance reports of the example tools, generated against local services and stored in docs/reports/conformance."""
