"""A fake Stripe API: localstripe, extended with the features it lacks."""
