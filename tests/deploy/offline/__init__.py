"""Runs the unchanged Dockerfile and docker-compose.yml without pulling an image, for `test_compose_up.py`."""
