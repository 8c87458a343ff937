"""An update of several keys writes nothing through a server that has no transactions."""

from pathlib import Path

import pytest
from released.marks import only

import redfence

pytestmark = pytest.mark.long


@only("0.4.0", "0.5.0", "0.6.0")
@pytest.mark.parametrize("idempotency_key", [None, "once"])
def test_an_old_server_is_named_and_writes_no_key(
    old_binary: Path, idempotency_key: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("REDFENCE_BIN", str(old_binary))
    with redfence.local() as rf:
        with pytest.raises(redfence.Unsupported, match="several keys"):
            rf.memory.update_all(["a", "b"], lambda _: {"a": 1, "b": 1}, idempotency_key=idempotency_key)
        assert [rf.memory.read(key).version for key in ("a", "b")] == [0, 0]
