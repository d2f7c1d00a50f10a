"""The chaos trial: orders on four real servers and two workers, under overlapping faults."""
