"""Shortens an alert's text for a service that limits its length, by leaving out the lines that matter least.

Lines are chosen by their place in the alert's `Layout`, never by their wording. They keep their original order.
"""

import textwrap
from collections.abc import Callable

from rescind._core.alerts._layout import Item, Layout, Line
from rescind._core.alerts._models import Alert, lay_out_alert

_CUT = "\n… The worker's log has the rest."

_MIN_DESCRIPTION_CHARS = 250


def shorten_alert(alert: Alert, limit: int, escape: Callable[[str], str] = str) -> str:
    """Return `Alert.text` in at most `limit` characters. `escape` is applied to each line before it is measured.

    The headline and the essentials of the first step or finding are kept first. The link, the essentials of the others,
    and details such as the arguments fill the remaining room.
    """
    layout = lay_out_alert(alert)
    excerpt = _Excerpt(layout, room=max(limit - len(_CUT), 1), escape=escape)
    full_text = excerpt.join(*layout.list_lines())
    if len(full_text) <= limit:
        return full_text
    if layout.items:
        _choose_with_items(excerpt, layout)
    else:
        _choose_without_items(excerpt, layout)
    return (excerpt.join().rstrip() + _CUT)[:limit]


class _Excerpt:
    """The lines that have been chosen so far. The headline is always among them, even if it does not fit."""

    def __init__(self, layout: Layout, *, room: int, escape: Callable[[str], str]) -> None:
        self._room = room
        self._escape = escape
        self._texts = {line: escape(line.render()) for line in layout.list_lines()}
        self._kept = {layout.headline}

    def join(self, *further: Line) -> str:
        """Return the text of the chosen lines and of the further ones."""
        shown = {*self._kept, *further}
        return "\n".join(text for line, text in self._texts.items() if line in shown)

    def keep(self, *lines: Line) -> bool:
        """Add all of these lines and return True, or add none if they do not fit."""
        fits = len(self.join(*lines)) <= self._room
        if fits:
            self._kept.update(lines)
        return fits

    def drop_prevention(self, line: Line) -> None:
        """Remove the advice to programmers from the end of a line. This would revert an earlier `cut`."""
        self._texts[line] = self._escape(line.render(with_prevention=False))

    def cut(self, line: Line) -> None:
        """Cut a long line, such as a description that ends in an error, to make room for commands."""
        width = min(self._room, max(self._room // 4, _MIN_DESCRIPTION_CHARS))
        text = self._texts[line]
        if len(text) > width:
            self._texts[line] = textwrap.wrap(text, max(width - 1, 1))[0] + "…"


def _choose_with_items(excerpt: _Excerpt, layout: Layout) -> None:
    """Offer the lines to the excerpt from the most to the least important. The footer is never kept."""
    first, *others = layout.items
    _keep_first_item(excerpt, layout.headline, first)
    _keep_urgent_header(excerpt, layout)
    excerpt.keep(*(line for item in layout.items for line in _list_essentials(item)))
    for line in reversed(_list_extras(first)):
        excerpt.keep(line)
    for line in layout.header:
        excerpt.keep(line)
    for item in others:
        essentials = _list_essentials(item)
        if not excerpt.keep(*essentials, *_list_extras(item)) and not excerpt.keep(*essentials):
            break


def _choose_without_items(excerpt: _Excerpt, layout: Layout) -> None:
    """Shorten an all-clear, whose footer has a line for each step that was resolved."""
    if not excerpt.keep(layout.headline):  # it is always kept, so this only asks whether it fits
        excerpt.cut(layout.headline)
    _keep_urgent_header(excerpt, layout)
    for line in layout.list_lines():
        excerpt.keep(line)


def _keep_first_item(excerpt: _Excerpt, headline: Line, item: Item) -> None:
    """Keep an item's essentials. Advice to programmers is given up before any description, which may have a warning."""
    essentials = _list_essentials(item)
    if excerpt.keep(*essentials):
        return
    for line in essentials:
        excerpt.drop_prevention(line)
    if excerpt.keep(*essentials):
        return

    # Descriptions are cut, but an instruction stays whole. Once a line is missing, a later command may be unsafe, as
    # `retry` is without `hold`. So only `show` may follow a missing line.
    for line in (headline, *item.description):
        excerpt.cut(line)
    is_complete = True
    for line in (headline, item.separator, *item.description):
        if is_complete:
            is_complete = excerpt.keep(line)
    for instruction in item.action:
        if instruction.is_prevention:
            continue
        if is_complete:
            is_complete = excerpt.keep(instruction)
        elif instruction.offers_show:
            excerpt.keep(instruction)


def _keep_urgent_header(excerpt: _Excerpt, layout: Layout) -> None:
    for line in layout.header:
        if line.is_urgent:
            excerpt.keep(line)


def _list_essentials(item: Item) -> list[Line]:
    """Return the lines that an operator needs in order to act."""
    return [item.separator, *item.description, *(each for each in item.action if not each.is_prevention)]


def _list_extras(item: Item) -> list[Line]:
    """Return the remaining lines, from the least to the most useful."""
    return [*item.details, *(each for each in item.action if each.is_prevention)]
