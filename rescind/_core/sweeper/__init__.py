"""The scheduled workflow that finds abandoned and stalled sagas."""
