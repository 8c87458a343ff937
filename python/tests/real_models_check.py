"""Search with two real models of one dimension. `scripts/test long models` runs this in its own environment."""

from contextlib import contextmanager

from embedding_models import Service, search, serving
from sentence_transformers import SentenceTransformer
from support import eventually

OLD = "sentence-transformers/all-MiniLM-L6-v2"
NEW = "intfloat/e5-small-v2"

# A fact, and a question about it in other words.
FACTS = {
    "allergy": ("Peanuts give her a severe rash.", "food allergies"),
    "pet": ("A golden retriever sleeps in her kitchen.", "does she own a dog"),
    "home": ("She rents a flat in Lisbon.", "apartment in Portugal"),
    "job": ("She operates on hearts at the hospital.", "works as a cardiac surgeon"),
    "music": ("She practises the cello every evening.", "plays a musical instrument"),
    "car": ("She drives an old Toyota.", "which car"),
    "drink": ("Her day starts with a double espresso.", "coffee habits"),
    "sport": ("She finished the Berlin marathon.", "long-distance running"),
    "language": ("She is fluent in Mandarin.", "speaks Chinese"),
    "money": ("Her savings are in index funds.", "stock market investments"),
}


class RealService(Service):
    def __init__(self):
        self.models = {name: SentenceTransformer(name, device="cpu") for name in (OLD, NEW)}
        super().__init__()

    def embed(self, model, texts):
        return self.models[model].encode(texts).tolist()

    def answers(self, name):
        """What the model itself ranks first, in the form of `answers`."""
        model = self.models[name]
        facts, questions = (model.encode(list(texts)) for texts in zip(*FACTS.values(), strict=True))
        best = model.similarity(questions, facts).argmax(dim=1).tolist()
        return {key: ([list(FACTS)[index]], 0) for key, index in zip(FACTS, best, strict=True)}


@contextmanager
def real_service():
    with RealService() as service:
        yield service
        service.shutdown()


def answers(rf):
    return {key: search(rf, question) for key, (_, question) in FACTS.items()}


def test_every_fact_is_found_after_a_change_of_model(tmp_path, monkeypatch):
    store = f"sqlite:{tmp_path}/memory.sqlite"
    with real_service() as service:
        monkeypatch.setenv("NO_PROXY", "127.0.0.1")
        with serving(store, *service.options(OLD)) as old:
            for key, (fact, _) in FACTS.items():
                old.memory.write(key, fact)
            eventually(lambda: search(old, "anything")[1] == 0)
            assert answers(old) == service.answers(OLD)
            with serving(store, *service.options(NEW)) as new:
                eventually(lambda: search(new, "anything")[1] == 0)
                assert answers(new) == service.answers(NEW)
                assert [search(new, f"{fact}!")[0] for fact, _ in FACTS.values()] == [[key] for key in FACTS]
                assert search(old, "which car") == ([], len(FACTS))
                assert {item.version for item in new.memory.search()} == {1}
    facts = [fact for fact, _ in FACTS.values()]
    recomputed = [text for model, texts in service.requests if model == NEW for text in texts if text in facts]
    assert sorted(recomputed) == sorted(facts)


def test_a_fact_at_the_end_of_a_long_note_is_found_only_in_pieces(tmp_path, monkeypatch):
    """The model reads 256 tokens, and drops the rest without an error."""
    monkeypatch.setenv("NO_PROXY", "127.0.0.1")
    minutes = "The team reviewed the schedule, and agreed to meet again next week. " * 53
    found = {}
    with real_service() as service:
        for name, options in [("whole", ["--embeddings-piece-bytes=8192"]), ("pieces", [])]:
            with serving(f"sqlite:{tmp_path}/{name}.sqlite", *service.options(OLD), *options) as rf:
                for key, (fact, _) in FACTS.items():
                    rf.memory.write(key, minutes + fact)
                eventually(lambda rf=rf: search(rf, "anything")[1] == 0)
                found[name] = sum(best == [key] for key, (best, _) in answers(rf).items())
    print(f"of {len(FACTS)} facts, found first: {found}")
    assert found["whole"] <= 1 and found["pieces"] >= 8
