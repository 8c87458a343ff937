"""`lead` survives a write of its term that another writer has outdated."""

import pytest
from support import done, elsewhere

import redfence
from redfence._sync import election


def overtaken_write(rf, key, lease):
    count = rf.memory.read(key, lease=lease).value or 0
    elsewhere(rf.memory.update, key, lambda n: (n or 0) + 1)
    rf.memory.write(key, count + 100, lease=lease)


@pytest.mark.anyio
async def test_the_candidate_logs_the_refusal_and_leads_again(either, rf, key, caplog):
    tokens = []

    def work(term):
        tokens.append(term.token)
        if len(tokens) == 1:
            overtaken_write(rf, key, term)
        return rf.memory.read(key, lease=term).value

    assert await done(either.election(key).lead(work)) == 1
    assert tokens[0] < tokens[1]
    [warning] = [message for message in caplog.messages if "campaigns again" in message]
    assert "has changed since" in warning


def test_the_candidate_resigns_before_a_backoff_that_grows_to_a_limit(rf, key, monkeypatch):
    pauses = []

    def sleep(seconds):
        assert rf.election(key).leader() is None
        pauses.append(seconds)

    monkeypatch.setattr(election, "sleep", sleep)
    rf.election(key).lead(lambda term: len(pauses) == 7 or overtaken_write(rf, key, term))
    for pause, limit in zip(pauses, [0.1, 0.2, 0.4, 0.8, 1.6, 2, 2], strict=True):
        assert limit / 2 <= pause <= limit


def test_a_refusal_under_another_lease_ends_the_call(rf, key):
    terms = []

    def work(term):
        assert not terms, "the candidate has campaigned again"
        terms.append(term)
        with rf.lock(f"{key}-other") as lease:
            overtaken_write(rf, key, lease)

    with pytest.raises(redfence.Fenced):
        rf.election(key).lead(work)


def test_the_refusal_of_a_plain_write_starts_another_term(rf, key):
    def work(term):
        count = rf.memory.get(key, 0)
        if not count:
            elsewhere(rf.memory.write, key, 1)
        rf.memory.write(key, count + 100)

    rf.election(key).lead(work)
    assert rf.memory.get(key) == 101
