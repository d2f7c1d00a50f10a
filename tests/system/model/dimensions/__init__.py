"""Random combinations of step kinds, worker layouts, workflows, neighbours and faults, judged by external state."""
