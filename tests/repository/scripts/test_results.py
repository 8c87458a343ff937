"""The four lines with which `scripts/test` ends."""

import pytest

CARGO_TEST = """\
     Running tests/redis/partitions/main.rs (target/debug/deps/partitions_redis-1)
Redis: 2990 of 3000 without the token check
test three_thousand_needs_fencing::with ... Redis: 3000 of 3000 under partitions, with 5 late writes rejected
     Running tests/sim/three_thousand_needs_fencing.rs (target/debug/deps/partitions_turmoil-1)
turmoil: 3000 of 3000 under partitions, with 4 late writes rejected
turmoil: 2980 of 3000 without the token check
     Running tests/claims/main.rs (target/debug/deps/claims-1)
model: safe: 3 nodes and a restart (all 1,000 reduced states)
model: control: without the token check, an update is lost (5 nodes, a random run)
test claims::five_nodes ... model: safe: 5 nodes and a pause (all 20 reduced states)
     Running tests/verdicts.rs (target/debug/deps/verdicts-1)
model: safe: 3 nodes and pauses (all 30 states)
model: control: without the drift margin, two clients hold the lock (3 nodes, 10 steps)
"""

PROOF = """\
     Running tests/proof/main.rs (target/debug/deps/proof-1)
proof: z3 proved 9 obligations, and refuted 2 wrong rules
"""

RESULTS = {
    "model": "no second holder or lost update in 3 complete searches; 2 controls fail as they must",
    "turmoil": "3000 of 3000 under partitions, with 4 late writes rejected; 2980 without the token check",
    "Redis": "3000 of 3000 under partitions, with 5 late writes rejected; 2990 without the token check",
    "proof": "token order and exclusion for any number of nodes (z3 proved 9 obligations, and refuted 2 wrong rules)",
}

CARGO = """case "$*" in
    "test --no-fail-fast") text=cargo-test.txt ;;
    *"--test proof"*) text=proof.txt ;;
    *) exit ;;
esac
cat "$text" && ! grep -q ^error "$text"
"""

FAILED = "FAILED: see the output above"


def run(machine, *arguments, cargo_test=CARGO_TEST, proof=PROOF, programs=("redis-server", "z3")):
    """The exit code and the last four lines, if Cargo prints these texts. It fails if a text has an error."""
    for name, text in [("cargo-test.txt", cargo_test), ("proof.txt", proof)]:
        (machine.root / name).write_text(text)
    machine.add("cargo", CARGO)
    for program in programs:
        machine.add(program)
    done = machine.test(*arguments)
    lines = [line.split(":", 1) for line in done.stdout.splitlines()[-4:]]
    return done.returncode, {name: result.strip() for name, result in lines}


def failure(program):
    return f"error: test failed, to rerun pass `-p package --test {program}`\n"


@pytest.mark.parametrize("arguments", [[], ["all"]])
def test_each_line_has_the_figure_of_this_run(machine, arguments):
    assert run(machine, *arguments) == (0, RESULTS)


def test_a_missing_program_is_named(machine):
    not_run = {"Redis": "NOT RUN: redis-server is not installed", "proof": "NOT RUN: z3 is not installed"}
    assert run(machine, programs=[]) == (0, RESULTS | not_run)


def test_a_failed_download_is_named_and_fails_the_run(machine):
    machine.add("apt-get", "exit 100")
    machine.add("dpkg-deb")
    assert run(machine, programs=["z3"]) == (1, RESULTS | {"Redis": "NOT RUN: redis-server could not be downloaded"})


def test_nothing_has_run_after_a_failed_build(machine):
    error = "error: could not compile `redfence`\n"
    assert run(machine, cargo_test=error, proof=error) == (1, dict.fromkeys(RESULTS, "NOT RUN: the build failed"))


@pytest.mark.parametrize(
    ("name", "figure", "program"),
    [
        ("model", "model: safe: 5 nodes", "claims"),
        ("model", "model: safe: 3 nodes and pauses", "verdicts"),
        ("turmoil", "turmoil: 2980", "partitions_turmoil"),
        ("Redis", "Redis: 3000", "partitions_redis"),
    ],
)
def test_a_failed_test_shows_no_figure(machine, name, figure, program):
    lines = [line for line in CARGO_TEST.splitlines(keepends=True) if figure not in line]
    assert run(machine, cargo_test="".join(lines) + failure(program)) == (1, RESULTS | {name: FAILED})


@pytest.mark.parametrize("figure", ["model: safe", "model: control"])
def test_the_model_needs_both_searches_and_controls(machine, figure):
    lines = [line for line in CARGO_TEST.splitlines(keepends=True) if figure not in line]
    assert run(machine, cargo_test="".join(lines))[1] == RESULTS | {"model": FAILED}


def test_a_failed_proof_shows_no_figure(machine):
    assert run(machine, proof=PROOF + failure("proof")) == (1, RESULTS | {"proof": FAILED})
