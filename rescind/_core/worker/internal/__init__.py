"""The activities that call no tool: they seal, unwind and report on a saga, and record its approvals."""
