"""Installs Rescind into clean environments outside the checkout. The slow tests need the package index."""
