"""An erratic scripted model drives one support agent through each framework."""
