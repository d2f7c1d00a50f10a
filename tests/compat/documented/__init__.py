"""Guards the documented surface: the API in docs/api.toml, and everything that the last release's guides showed.

An *entry* is a kind and a name, such as `parameter rescind.Saga.commit(final)` or `flag rescind undo --yes`.
`last_release.txt` has the entries that the guides showed. The tests check that each still exists, but not its default,
its type or its behaviour.
"""
