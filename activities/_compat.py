"""Keeps the import paths and names of earlier releases working. A new application needs none of this."""

import sys
from functools import cache, partial
from types import ModuleType

from rescind import Catalogue
from rescind._old_import_paths import install_aliases
from rescind.tools._old_import_paths import ALIASES


def keep_compatible(package: str) -> None:
    """Install the old import paths, and give each of the package's modules its old names when it is imported."""
    install_aliases({**ALIASES, "activities.crm_find": "activities.crm.find"})
    sys.modules[package].__class__ = _Package


class _Package(ModuleType):
    def __setattr__(self, name: str, value: object) -> None:
        """Python sets a module as an attribute of its package once the module has run."""
        super().__setattr__(name, value)
        if isinstance(value, ModuleType) and name in ("catalogue", "chat", "operations"):
            vars(value).setdefault("__getattr__", partial(_get_old_name, value))


@cache
def _get_old_name(module: ModuleType, name: str) -> object:
    match module.__name__, name:
        case "activities.chat", "post_as_it_is":
            return module.post_plain_text
        case "activities.operations", "notice_in_words":
            return module.format_notice
        case "activities.catalogue", "CATALOGUE":
            # A worker that was written for 0.4.0 or earlier registers this instead of `TOOLS` and `ACTIVITIES`.
            from activities.airline_seats import BOOK_SEATS  # noqa: PLC0415  (slow import)
            from activities.hotel_stays import BOOK_BLIND_STAY, BOOK_STAY  # noqa: PLC0415  (slow import)

            return Catalogue([*module.TOOLS, BOOK_SEATS, BOOK_STAY, BOOK_BLIND_STAY])
        case _:
            raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")
