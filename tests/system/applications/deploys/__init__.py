"""The deploy trial: each edit of an application meets sagas in the states that it may affect."""
