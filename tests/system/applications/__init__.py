"""The application trial: whole programs under a fault in each single request, with and without Rescind."""
