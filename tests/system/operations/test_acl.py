"""Every ACL rule in the manual, on the server that REDFENCE_REDIS_SERVER names."""

import re
from contextlib import nullcontext

import pytest
import redis
from harness.programs import CHECKOUT
from host import http


def rules(page):
    """The rules of each ACL SETUSER command, and of each code span that consists of rules."""
    text = (CHECKOUT / "docs" / page).read_text()
    found = re.findall(r"ACL SETUSER \w+ ([^`\n]+)|`(\+[a-z@][^`\n]*|~[\w:]*\*[^`\n]*)`", text)
    return [(command or span).split() for command, span in found]


def set_user(server, *words):
    with redis.Redis("127.0.0.1", server.port, protocol=2) as client:
        client.execute_command("ACL", "SETUSER", "locks", *words)


def test_the_server_accepts_every_rule(host):
    node = host.node()
    sentinel = node.sentinel(host.stack, "main")
    lines = [line for page in (CHECKOUT / "docs").rglob("*.md") for line in rules(page)]
    assert len(lines) >= 12
    for line in lines:
        server = sentinel if line[0].startswith("+sentinel") else node
        with redis.Redis("127.0.0.1", server.port, protocol=2) as client:
            client.acl_deluser("locks")
            version = client.info("server")["redis_version"]
        # The manual names this exception.
        is_unknown = line == ["+client|setinfo"] and version.startswith("7.0.")
        with pytest.raises(redis.ResponseError) if is_unknown else nullcontext():
            set_user(server, ">OLD", *line)


def test_the_documented_user_runs_a_server_with_a_store_in_a_namespace_through_sentinel(host):
    [lock] = [line for line in rules("backends.md") if line[0] == "on"]
    [store] = [line for line in rules("backends.md") if "+hget" in line]
    group, finder, namespace = (
        next(line for line in rules("deployments.md") if word in line)
        for word in ("+role", "+sentinel|master", "~app:*")
    )
    primary = host.node()
    primary.add_replica()
    sentinel = primary.sentinel(host.stack, "main")
    for line in (lock, group, store, ["resetkeys", *namespace]):
        set_user(primary, *line)
    set_user(sentinel, "on", ">OTHER", *finder)

    url = f"redis+sentinel://locks:PASSWORD@127.0.0.1:{sentinel.port}/main"
    url += "?sentinel_username=locks&sentinel_password=OTHER"
    api = host.serve(f"--nodes={url}", f"--store={url}", "--namespace=app:").url + "/v1"
    lease = http.post(f"{api}/leases", json={"resource": "a", "ttl_ms": 99_000}).raise_for_status().json()["lease_id"]
    http.put(f"{api}/memory/a", content="1", headers={"redfence-lease": lease}).raise_for_status()
    http.post(f"{api}/leases/{lease}/heartbeat").raise_for_status()
    assert http.delete(f"{api}/leases/{lease}").json()["outcome"] == "released"
    assert '"key":"a"' in host.redfence("memory", f"--store={url}", "--namespace=app:", "export").stdout


def test_the_documented_user_counts_removed_keys_and_doctor_says_if_it_cannot(host):
    [lock] = [line for line in rules("backends.md") if line[0] == "on"]
    store = [word for line in rules("backends.md") if {"+hget", "+dbsize"} & set(line) for word in line]
    node = host.node("appendonly yes")
    set_user(node, *lock, *store, "+config|get")
    with redis.Redis("127.0.0.1", node.port, protocol=2) as client:
        client.eval("for n = 1, 50000 do redis.call('SET', 'cache:' .. n, 'x') end", 0)
    url = f"redis://locks:PASSWORD@127.0.0.1:{node.port}"
    host.redfence("memory", "put", "a", "1", f"--store={url}")
    doctor = ["doctor", f"--nodes={url}", f"--store={url}", "--watch=0s"]
    assert "cannot be counted" not in host.redfence(*doctor).stdout
    set_user(node, "-dbsize")
    assert "removed keys cannot be counted" in host.redfence(*doctor).stdout
