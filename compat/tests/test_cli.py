import copy
import json

import pytest
from interfaces import cli_flags, cli_results
from interfaces.facts import check
from interfaces.program import PATIENT, next_document


@pytest.fixture(scope="module")
def texts(program):
    return cli_flags.help_texts(program)


@pytest.fixture(scope="module")
def results(program):
    return cli_results.observe(program, PATIENT)


def test_the_flags_are_compatible(texts):
    check("cli-flags", cli_flags.facts(texts))


def test_exit_codes_and_json_fields_are_compatible(results):
    check("cli-results", results.facts())


@pytest.mark.parametrize(
    ("old", "new", "reported"),
    [
        ("--nowait", "--no-wait", "acquire --nowait"),
        ("--nowait", "--nowait <BOOL>", "acquire --nowait"),
        ("10s]", "20s]", "acquire --ttl default 10s"),
        ("classic", "plain", "--mode accepts classic"),
        ("REDFENCE_NODES", "NODES", "--nodes env REDFENCE_NODES"),
        ("acquire [OPTIONS]", "acquire [OPTIONS] --label <TEXT>", "added: --label"),
        ("Arguments:", "Arguments:\n  <NEW>", "added: argument 2"),
        (" 70  ", " 71  ", "exit code 70"),
    ],
)
def test_a_changed_flag_fails(texts, old, new, reported):
    with pytest.raises(AssertionError, match=reported):
        check("cli-flags", cli_flags.facts({name: text.replace(old, new) for name, text in texts.items()}))


@pytest.mark.parametrize(
    ("change", "reported"),
    [
        (lambda it: it.exits.update({"acquire, held": 1}), "exit code 75"),
        (lambda it: it.documents["acquire"].pop("owner"), "acquire: .owner"),
        (lambda it: it.documents["acquire"].update(token="1"), "token: int"),
        (lambda it: it.documents["acquire"].update(token=None), "token: int"),
        (lambda it: it.documents["release"].update(outcome="done"), "outcome = released"),
        (lambda it: it.documents["simulate"]["runs"][0].pop("final"), "final"),
    ],
)
def test_a_changed_result_fails(results, change, reported):
    results = copy.deepcopy(results)
    change(results)
    with pytest.raises(AssertionError, match=reported):
        check("cli-results", results.facts())


def test_new_flags_and_fields_pass(texts, results):
    texts = {name: text.replace("Options:", "Options:\n      --new <N>") for name, text in texts.items()}
    check("cli-flags", cli_flags.facts(texts))
    results = copy.deepcopy(results)
    results.documents["acquire"]["new"] = 1
    check("cli-results", results.facts())


def test_the_spellings_of_the_first_release_work_and_are_hidden(program, texts):
    assert "redfence readmit" not in texts
    assert "--wait" not in texts["redfence acquire"]
    with program.start("node", "--port=0", "--json") as node:
        options = ["--nodes", next_document(node)["url"], "--allow-weak-quorum", "--json", PATIENT]

        def run(command):
            code, output = program.run(*command.split(), *options)
            assert code == 0, command
            return json.loads(output)

        started = run("readmit")
        assert (started["outcome"], len(started["admitted"])) == ("done", 1)
        idle = {"schema": "redfence.readmit/1", "outcome": "not needed", "admitted": [], "epoch": None, "floor": None}
        assert run("readmit") == idle
        run("acquire a --ttl 1h --wait 1m")
        assert program.run("acquire", "a", "--wait", "0s", *options)[0] == 75
        status = run("status a")
        for part in (status, *status["nodes"]):
            assert part["ms_left"] == part["remaining_ms"] > 0


def test_each_is_a_hidden_alias_of_duration(program, texts, capfd):
    assert "--each" not in texts["redfence simulate"]
    assert program.run("simulate", "--sweep", "--each", "0s")[0] == 2
    assert "invalid value '0s' for '--duration" in capfd.readouterr().err
