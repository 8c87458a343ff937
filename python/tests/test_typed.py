"""Typed views store only what they can read back, and drop nothing that is stored."""

import datetime
import math
import subprocess
import sys
from dataclasses import dataclass
from typing import Annotated, Any

import pytest
from pydantic import AfterValidator, AliasChoices, BaseModel, ConfigDict, Field, SecretStr, computed_field
from pydantic.alias_generators import to_camel
from support import done, elsewhere

import redfence


class Address(BaseModel):
    city: str


class Profile(BaseModel):
    name: str
    score: float = 0
    best: float | None = None
    seen: datetime.date | None = None
    homes: list[Address] = []
    more: dict[str, Any] = {}


class Customer(Profile):
    level: int


class Flat(Address):
    floor: int


class Camel(BaseModel):
    model_config = ConfigDict(alias_generator=to_camel, populate_by_name=True)
    user_name: str
    home_town: Address | None = None


class Computed(BaseModel):
    model_config = ConfigDict(extra="forbid")
    n: int

    @computed_field
    def twice(self) -> int:
        return 2 * self.n


class Secret(BaseModel):
    token: SecretStr


class WriteOnly(BaseModel):
    user_name: str = Field("", serialization_alias="userName")


class Renamed(BaseModel):
    name: str = Field(validation_alias=AliasChoices("name", "login"))


class Hidden(BaseModel):
    note: str = Field("", exclude=True)


class Open(BaseModel):
    model_config = ConfigDict(extra="allow")
    name: str


@dataclass
class Point:
    x: int
    y: int = 0


ANN = Profile(name="Ann", seen=datetime.date(2027, 1, 9))


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Profile, ANN),
        (Camel, Camel(user_name="a")),
        (Computed, Computed(n=1)),
        (Point, Point(1, 2)),
        (list[Point], [Point(1)]),
        (set[int], {1, 2}),
        (Profile | None, None),
    ],
)
def test_a_value_is_read_back(rf, key, kind, value):
    view = rf.memory.of(kind)
    view.write(key, value)
    assert view.read(key).value == value
    assert view.update(key, lambda old: old) == value


def test_the_json_is_plain_and_a_tuple_becomes_a_list(rf, key):
    profiles = rf.memory.of(Profile)
    profiles.write(key, ANN.model_copy(update={"more": {"at": (1, 2), "by": {3: 4}}}))
    assert rf.memory.get(key)["more"] == {"at": [1, 2], "by": {"3": 4}}
    [hit] = profiles.query(prefix=key, filter={"seen": ANN.seen})
    assert hit.value.seen == ANN.seen


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Secret, Secret(token="s")),
        (Profile, Profile(name="a", score=math.nan)),
        (Profile, Profile(name="a", best=math.nan)),
        (Profile, ANN.model_copy(update={"score": "ten"})),
        (Profile, None),
        (Profile, Customer(name="a", level=1)),
        (Profile, Profile(name="a", homes=[Flat(city="b", floor=2)])),
        (WriteOnly, WriteOnly(user_name="a")),
        (Annotated[str, AfterValidator("Dr {}".format)], "a"),
    ],
)
def test_what_could_not_be_read_back_is_not_written(rf, key, kind, value):
    view = rf.memory.of(kind)
    for write in (view.write, lambda key, value: view.update(key, lambda _: value)):
        with pytest.raises(redfence.WrongType, match="could not be read back"):
            write(key, value)
    assert rf.memory.read(key).version == 0


@pytest.mark.parametrize(
    ("kind", "stored", "field"),
    [
        (Profile, {"name": "a", "level": 0}, "level"),
        (Profile, {"name": "a", "homes": [{"city": "b"}, {"city": "c", "floor": 2}]}, "homes.floor"),
        (Camel, {"user_name": "a", "home_town": {"city": "b", "floor": 2}}, "home_town.floor"),
        (Point, {"x": 1, "z": 3}, "z"),
        (dict[str, Point], {"a": {"x": 1, "z": 3}}, "a.z"),
        (Hidden, {"note": "kept"}, "note"),
    ],
)
def test_an_update_drops_no_stored_field(rf, key, kind, stored, field):
    rf.memory.write(key, stored)
    view = rf.memory.of(kind)
    for lock in (False, True):
        with pytest.raises(redfence.WrongType, match=f"the field '{field}'"):
            view.update(key, lambda _: pytest.fail("a model would be paid in vain"), lock=lock)
    with pytest.raises(redfence.WrongType, match=f"the field '{field}'"):
        view.update_all([key], lambda values: values)
    assert view.update_all([key], lambda _: {}) == {key: view.get(key)}
    assert rf.memory.get(key) == stored


@pytest.mark.parametrize(
    ("kind", "stored"),
    [
        (Profile, {"name": "a", "level": None}),
        (Camel, {"user_name": "a", "home_town": {"city": "b"}}),
        (Renamed, {"login": "a"}),
        (Open, {"name": "a", "level": 1}),
    ],
)
def test_a_field_that_is_kept_in_another_form_is_no_loss(rf, key, kind, stored):
    rf.memory.write(key, stored)
    view = rf.memory.of(kind)
    before = view.get(key)
    view.update(key, lambda old: old)
    assert view.get(key) == before


def test_a_value_of_another_type_names_its_key(rf, key):
    profiles = rf.memory.of(Profile)
    for content in (b"[1]", b"prose"):
        rf.memory.raw.write(key, content)
        for read in (profiles.get, lambda key: profiles.query(prefix=key), lambda key: [*profiles.search(prefix=key)]):
            with pytest.raises(redfence.WrongType, match=f"{key}' is not of the type Profile"):
                read(key)


@pytest.mark.anyio
async def test_embed_applies_to_each_kind_of_write(either, key):
    points = either.memory.of(Point, embed=lambda point: [point.x, point.y])

    async def score(vector):
        [hit] = await done(points.query(vector, prefix=key))
        return round(hit.score, 3)

    await done(points.get_or_fill(key, lambda: Point(1, 0)))
    assert await score([1, 0]) == 1
    await done(points.update(key, lambda _: Point(0, 1)))
    assert await score([0, 1]) == 1
    await done(points.write(key, Point(-1, 0)))
    assert await score([-1, 0]) == 1
    await done(points.update_all([key], lambda _: {key: Point(0, -1)}))
    assert await score([0, -1]) == 1
    await done(points.write(key, Point(0, -1), embedding=[1, 0]))
    assert await score([1, 0]) == 1


def test_a_view_is_fenced_like_the_plain_memory(rf, key):
    points = rf.memory.of(Point)
    with rf.lock(key):
        points.get(key)
        elsewhere(points.update, key, lambda _: Point(5))
        with pytest.raises(redfence.Fenced):
            points.write(key, Point(1))


def test_plain_writes_and_results_accept_models(rf, key):
    rf.memory.write(key, {"points": [Point(1)], "owner": Camel(user_name="a")})
    assert rf.memory.get(key) == {"points": [{"x": 1, "y": 0}], "owner": {"userName": "a", "homeTown": None}}
    with pytest.raises(redfence.WrongType, match="asterisks"):
        rf.memory.write(key, Secret(token="s"))
    with pytest.raises(TypeError, match="memory.of"):
        rf.memory.write(key, ANN.seen)

    tasks = rf.tasks(key)
    tasks.add("good")
    tasks.add("bad")
    tasks.work(lambda claim: {f"{key}/{claim.task}": ANN if claim.task == "good" else Secret(token="s")})
    assert rf.memory.of(Profile).get(f"{key}/good") == ANN
    assert (tasks.status("bad").state, tasks.status("bad").attempts) == ("dead", 1)


def test_pydantic_is_imported_on_first_use():
    program = """
import sys, redfence
assert "pydantic" not in sys.modules
sys.modules["pydantic"] = None
try:
    redfence.Client().memory.of(int)
except redfence.Unsupported as error:
    print(error)
"""
    assert "pip install pydantic" in subprocess.check_output([sys.executable, "-c", program], text=True)
