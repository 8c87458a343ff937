"""Prints contract.toml as the matrices of docs/reference/contract.md."""

from table import TABLE, cells

COLUMNS = {"Rust": ["rust"], "HTTP": ["http"], "Python": ["python", "python-async"], "MCP": ["mcp"], "`run`": ["run"]}
WAY_COLUMNS = {name: column for name, column in COLUMNS.items() if name != "`run`"} | {"`memory`": ["cli"]}

# These reasons precede the matrix, instead of marking whole rows and columns.
GENERAL = ["mcp-kinds", "run-kinds", "only-terms"]


def matrix():
    notes = []
    rows = [["When", "Then", *COLUMNS], ["---"] * (2 + len(COLUMNS))]
    for name, case in TABLE["cases"].items():
        row = [cell for backend in TABLE["backends"] for cell in cells(name, backend) if cell.why not in GENERAL]
        entries = [entry([cell for cell in row if cell.interface in column], notes) for column in COLUMNS.values()]
        rows.append([case["when"], case["then"], *entries])
    lines = [" ".join(TABLE["reasons"][why] for why in GENERAL), ""]
    lines += [*map(line, rows), ""]
    lines += [f"{number}. {TABLE['reasons'][why]}" for number, why in enumerate(notes, 1)]
    return "\n".join(lines)


def matrix_of_ways():
    rows = [["Way", *WAY_COLUMNS], ["---"] * (1 + len(WAY_COLUMNS))]
    for way in TABLE["ways"].values():
        entries = ["Yes" if set(column) <= set(way["interfaces"]) else "" for column in WAY_COLUMNS.values()]
        rows.append([way["what"], *entries])
    return "\n".join(map(line, rows))


def line(row):
    return f"| {' | '.join(row)} |"


def entry(group, notes):
    """Appends new reasons to `notes`."""
    reasons = dict.fromkeys(cell.why for cell in group if cell.why)
    notes += [why for why in reasons if why not in notes]
    marks = ", ".join(map(str, sorted(notes.index(why) + 1 for why in reasons)))
    word = "Yes" if any(not cell.why for cell in group) else "See" if any(cell.steps for cell in group) else "n/a"
    return f"{word} ({marks})" if marks else word


if __name__ == "__main__":
    print(matrix(), matrix_of_ways(), sep="\n\n")
