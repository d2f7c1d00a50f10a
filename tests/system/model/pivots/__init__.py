"""Sagas with a point of no return.

They share the model's workflows, provider and deployment. Their workflows wait for an operator, and can be reset until
they commit, so they have a generator, a driver, an operator and an oracle of their own.
"""
