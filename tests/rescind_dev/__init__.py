"""Tests of finding, downloading and starting the local servers."""
