"""What an activity does beyond its own step: it waits for other sagas, starts their recovery, and alerts."""
