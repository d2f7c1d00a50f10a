"""Installs Rescind into clean environments outside the checkout. The release checks need the package index."""
