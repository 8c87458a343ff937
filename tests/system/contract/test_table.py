"""The table is well formed, and the manual shows it."""

from deployment import Deployment
from harness.programs import CHECKOUT
from matrix import COLUMNS, WAY_COLUMNS, matrix, matrix_of_ways
from pairs import all_pairs, covering_pairs
from steps import Steps
from table import TABLE, cells
from writers import WRITERS

CELLS = [cell for case in TABLE["cases"] for backend in TABLE["backends"] for cell in cells(case, backend)]


def test_the_manual_shows_the_table():
    assert sum(COLUMNS.values(), []) == TABLE["interfaces"]
    page = (CHECKOUT / "docs/reference/contract.md").read_text()
    for text in (matrix(), matrix_of_ways()):
        assert f"\n\n{text}\n\n" in page, "paste the output of python3 tests/system/contract/matrix.py"


def test_every_step_and_reason_is_defined_and_used():
    steps = {"prepare", *(step for cell in CELLS for step in cell.steps)}
    assert {step for step in steps if step.islower()} == {name for name in vars(Steps) if not name.startswith("_")}
    assert {step.lower() for step in steps if step.isupper()} <= vars(Deployment).keys()
    assert {cell.why for cell in CELLS} == {None, *TABLE["reasons"]}
    assert all(cell.steps or cell.why for cell in CELLS)


def test_no_way_is_misspelled():
    assert sum(WAY_COLUMNS.values(), []) == list(WRITERS)
    for way in TABLE["ways"].values():
        assert way.keys() <= {"what", "interfaces", "lock", "task", "reserves", "yields"}
        assert set(way.get("yields", [])) <= set(way["interfaces"]) <= WRITERS.keys()
        assert way.get("lock") in (None, "key", "other")


def test_the_gate_has_every_form_of_a_way_in_both_roles():
    def coverage(pairs):
        return {(pair.first, pair.second.name) for pair in pairs}, {pair.second for pair in pairs}

    assert coverage(covering_pairs()) == coverage(all_pairs())


def test_no_exception_is_misspelled():
    for owner in [TABLE, *TABLE["cases"].values()]:
        for exception in owner.get("except", []):
            for axis in exception.keys() - {"why", "steps"}:
                assert set(exception[axis]) <= set(TABLE[axis])
