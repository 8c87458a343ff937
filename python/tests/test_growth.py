"""Work grows no faster than the job."""

import redfence


def test_a_set_of_locks_checks_each_lease_a_few_times(rf, key, monkeypatch):
    checks = []
    check = redfence.Lease.check
    monkeypatch.setattr(redfence.Lease, "check", lambda lease: (checks.append(lease), check(lease)))
    with rf.lock_in_order([f"{key}/{number}" for number in range(110)], ttl=120):
        assert 110 <= len(checks) <= 5 * 110


def test_a_query_in_key_order_skips_no_page_twice(rf, key, monkeypatch):
    keys = [f"{key}/{number:04}" for number in range(1010)]
    for start in (0, 505):
        batch = keys[start : start + 505]
        rf.memory.update_all(batch, lambda values: dict.fromkeys(values, 1))
    offsets = []
    call = rf.transport.call_again

    def record(*arguments, **options):
        offsets.append(options["json"]["offset"])
        return call(*arguments, **options)

    monkeypatch.setattr(rf.transport, "call_again", record)
    assert [item.key for item in rf.memory.query(prefix=key, offset=3, limit=2000)] == keys[3:]
    assert offsets == [3, 0]
