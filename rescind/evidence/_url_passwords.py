"""Finds a URL's password even if it has an unescaped space, `@` or `/`, and hides it in a client's error."""

import re
from collections.abc import Iterator

_AFTER_USER = re.compile(r"""://[^/\s:]*:(.*?)(?=[\s,;"'][^\s,;"'@]*://|$)""", re.DOTALL)
"""Extends to the next URL of a list, or to the end."""

_PORT = re.compile(r"(?:^|@[\w.-]+:)(\d+)(?=/)")
_MAX_PORT = 65535


def find_url_passwords(setting: str) -> Iterator[str]:
    """Yield everything that can be a password, or a piece of one, in the URLs of a setting."""
    for rest in _AFTER_USER.findall(setting):
        yield from (rest[: end.start()] for end in re.finditer("@", rest))
        # A parser stops at the first delimiter, and its error quotes the other pieces as the host, port or path.
        pieces = rest.rpartition("@")[0]
        path = ""
        if (port := _PORT.search(pieces)) and float(port[1]) <= _MAX_PORT:
            path = pieces[port.end() :]
            pieces = pieces[: port.start()]
        yield from re.split("[@/]", pieces)
        # A path's words are probably ordinary ones, so they count only together with the `@`.
        yield from (f"{path[start.end() :]}@" for start in re.finditer("[/?&](?!$)", path))


def mask_url_password(message: str, url: str) -> str:
    """Mask a password that the client may have split. Clients do not quote a well-formed one."""
    pieces = sorted(filter(None, find_url_passwords(url)), key=len, reverse=True)
    if not re.search("[ @/]", "".join(pieces)):
        return message
    alternatives = "|".join(map(re.escape, pieces))
    return re.sub(rf"(?<![^\W_])(?:{alternatives})(?:(?<=@)|(?![^\W_]))", "***", message)
