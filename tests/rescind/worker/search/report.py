"""Counts the judge's verdicts, and names the shortest life of each class."""

from collections import Counter, defaultdict
from collections.abc import Iterable

from tests.rescind.worker.search.judge import is_silently_wrong, list_violations
from tests.rescind.worker.search.life import Life
from tests.support.exemptions import count_exemptions

_QUIET = "right and quiet on 0.9.0"


class Report:
    """The verdicts on some lives. `violations`, `exemptions` and `new_alerts` list their names by class.

    With a `unit`, the exemptions also count in pytest's summary.
    """

    def __init__(self, lives: Iterable[Life], unit: str | None = None) -> None:
        self.counts = Counter[str]()
        self.violations = defaultdict[str, list[str]](list)
        self.exemptions = defaultdict[str, list[str]](list)
        self.new_alerts = defaultdict[str, list[str]](list)
        with count_exemptions(unit) as excused:
            for life in lives:
                self._add(life)
        for exemption, name in excused:
            self.exemptions[f"{exemption.name}: {exemption.outcome}"].append(name)

    def _add(self, life: Life) -> None:
        is_wrong = is_silently_wrong(life.ending)
        # Each life of 0.9.0 counts once, however many new choices follow it.
        was_quiet = life.is_recorded and life.twin.books == "right" and not life.twin.alerts
        self.counts["lives"] += 1
        self.counts["recorded for 0.9.0"] += life.is_recorded
        self.counts[_QUIET] += was_quiet
        self.counts["wrong as a plain saga"] += life.plain_books not in ("right", "unfinished")
        self.counts["silently wrong"] += is_wrong
        self.counts["silently wrong where a plain saga is right"] += is_wrong and life.plain_books == "right"
        if was_quiet and life.ending.alerts:
            self.new_alerts[life.ending.alerts[0]].append(life.name)
        for violation in list_violations(life):
            self.violations[violation].append(life.name)

    def __str__(self) -> str:
        def format_share(count: int) -> str:
            return f"{count / max(self.counts[_QUIET], 1):.2%}"

        alerts = {f"{cause} ({format_share(len(names))})": names for cause, names in self.new_alerts.items()}
        share = format_share(sum(map(len, alerts.values())))
        return "\n".join(
            [
                *(f"{count:8} {label}" for label, count in self.counts.items()),
                *_format_classes(f"New alerts, in {share} of the lives that were {_QUIET}", alerts),
                *_format_classes("Exemptions", self.exemptions),
                *_format_classes("Violations", self.violations),
            ]
        )


def _format_classes(title: str, classes: dict[str, list[str]]) -> list[str]:
    lines = ["", f"{title}:" if classes else f"{title}: none"]
    for label, names in sorted(classes.items()):
        shortest = min(names, key=lambda name: (name.count(" "), len(name), name))
        lines += [f"{len(names):8} {label}", f"{'':12} {shortest}"]
    return lines
