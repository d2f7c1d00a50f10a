"""Random combinations of steps, workflows, worker layouts, neighbours, operators and faults."""
