"""Agents of pydantic-ai, LangGraph, the OpenAI Agents SDK and the built-in loop, with a scripted model."""
