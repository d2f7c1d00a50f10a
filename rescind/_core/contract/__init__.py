"""The tool contract: a tool's activities, their inputs and results, and the validation of its declaration."""
