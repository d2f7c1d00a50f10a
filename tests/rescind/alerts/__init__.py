"""What alerts say, and how they reach their channels."""
