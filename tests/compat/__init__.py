"""Compatibility with released versions: public API, stored names, histories and ledgers."""
