"""Facts, and the rule that decides whether a released fact still holds.

A fact is one line of text. Most facts hold if the current interface has the same line. A limit,
`SUBJECT at most: A, B`, also holds if the current interface lists fewer members. Limits describe
sets that must not grow, such as required parameters.
"""

from collections.abc import Iterable
from pathlib import Path

BASELINES = Path(__file__).parents[1] / "baselines"
AT_MOST = " at most:"


def at_most(subject: str, members: Iterable[str]) -> str:
    return f"{subject}{AT_MOST} {', '.join(sorted(set(members)))}".rstrip()


def breaks(released: Iterable[str], current: Iterable[str]) -> list[str]:
    """The released facts that no longer hold."""
    current = set(current)
    limits = dict(_limit(fact) for fact in current if AT_MOST in fact)
    broken = []
    for fact in sorted(set(released) - current):
        subject, allowed = _limit(fact)
        if AT_MOST not in fact or subject not in limits:
            broken.append(fact)
        elif added := limits[subject] - allowed:
            broken.append(f"{fact} (added: {', '.join(sorted(added))})")
    return broken


def _limit(fact: str) -> tuple[str, set[str]]:
    subject, _, members = fact.partition(AT_MOST)
    return subject, set(members.strip().split(", ")) - {""}


def baseline(name: str) -> set[str]:
    return set((BASELINES / f"{name}.txt").read_text(encoding="utf-8").splitlines())


def save(name: str, facts: Iterable[str]) -> None:
    """Adds facts to a baseline, which keeps those of earlier releases."""
    lines = sorted(baseline(name) | set(facts))
    (BASELINES / f"{name}.txt").write_text("\n".join(lines) + "\n", encoding="utf-8")


def check(name: str, current: Iterable[str]) -> None:
    """Fails with every fact of a baseline that no longer holds."""
    if broken := breaks(baseline(name), current):
        raise AssertionError("\n  ".join([f"these facts of baselines/{name}.txt no longer hold:", *broken]))
