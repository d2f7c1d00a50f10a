"""What was released once and has to go on working."""
