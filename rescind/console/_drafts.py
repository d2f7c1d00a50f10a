"""What an operator typed into a refused form, kept only for the response that shows the form again.

A result or a note may be sensitive, so a draft is never put in a URL, a cookie or a log. The console also has no
memory that its replicas share. So the response to the refused request is the page itself, and not a redirect.

Each form submits an ID, which is a hash of its target URL. That URL has the fingerprint of the state that the page
showed, and a draft fills only the form with the same ID. For example, a result that was typed for a step in doubt is
not offered again once that step is stuck.
"""

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, field

from markupsafe import Markup, escape


def compute_form_id(target: str) -> str:
    """Return the ID of the form that posts to the URL `target`."""
    return hashlib.sha256(target.encode()).hexdigest()[:16]


@dataclass(slots=True)
class Draft:
    """The fields of a refused form. An empty draft fills no form.

    Attributes:
        fields: The submitted values by name, including `form_id`.
        problem: Why the form was refused.
        is_restored: Whether the rendered page has the form.
    """

    fields: Mapping[str, str] = field(default_factory=dict[str, str], repr=False)
    problem: str = field(default="", repr=False)
    is_restored: bool = False

    def is_for(self, target: str) -> bool:
        """Return whether the refused form is the one that posts to `target`."""
        return self.fields.get("form_id") == compute_form_id(target)

    def restore(self, target: str) -> dict[str, Markup]:
        """Return the values for the form that posts to `target`, or nothing if another form was refused.

        The values are escaped here, because the templates would also replace invisible characters and so change what
        is submitted next. For example, a browser sends a carriage return after each line of a JSON result.
        """
        if not self.is_for(target):
            return {}
        self.is_restored = True
        return {name: escape(value) for name, value in self.fields.items()}
