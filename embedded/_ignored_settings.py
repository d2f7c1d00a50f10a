"""Names the user's environment variables that the local services remove or replace."""

from collections.abc import Mapping

# A login session sets these, so naming them would bury the variables that the user chose.
_SESSION_VARIABLES = (
    *("SSH_AGENT_PID", "SSH_AUTH_SOCK", "SSH_CLIENT", "SSH_CONNECTION", "SSH_TTY", "GPG_AGENT_INFO"),
    *("GIT_ASKPASS", "GIT_EDITOR", "GIT_PAGER"),
)
_EXTENDED_VARIABLES = ("NO_PROXY", "RESCIND_MOVED_SYSTEMS")  # their new values include the user's


def list_ignored_settings_notes(shell: Mapping[str, str], isolated: Mapping[str, str]) -> list[str]:
    """Return a note if `isolated` lacks any of the values in `shell`. It omits the values, which may be secrets."""
    names = [
        name
        for name, value in sorted(shell.items())
        if value
        and isolated.get(name) != value
        and name.upper() not in (*_SESSION_VARIABLES, *_EXTENDED_VARIABLES)
    ]
    note = (
        f"These settings are ignored, so that steps reach only the local services: {', '.join(names)}. To use your "
        "own systems, follow docs/own-systems.md."
    )
    return [note] if names else []
