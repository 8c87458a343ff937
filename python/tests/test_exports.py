"""A typed program can name what the client returns."""

import redfence


def test_calls_return_the_exported_types():
    with redfence.local() as rf:
        tasks = rf.tasks("jobs")
        tasks.add("first")
        budget = rf.budget("tokens")

        assert isinstance(rf.memory, redfence.Memory)
        assert isinstance(rf.memory.read("key"), redfence.Item)
        assert isinstance(rf.lock("name"), redfence.Lock)
        assert isinstance(tasks, redfence.Tasks)
        assert isinstance(tasks.status("first"), redfence.TaskStatus)
        assert isinstance(next(tasks.list_open()), redfence.OpenTask)
        assert isinstance(tasks.claim("worker"), redfence.Claim)
        assert isinstance(budget, redfence.Budget)
        assert isinstance(budget.open(10), redfence.Account)
        assert isinstance(budget.reserve(1), redfence.Reservation)
