"""The manual and its Sphinx configuration."""
