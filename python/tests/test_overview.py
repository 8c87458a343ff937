"""The overview: its page in Chromium, its rights, and the command."""

import json
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from unittest.mock import ANY

import httpx
import pytest
import redis
from harness.servers import Node
from stdio_agent import agent
from support import LIMIT, eventually, waiters
from test_updates import take_priority

import redfence
from redfence.server import binary

SECTIONS = ["locks", "leaders", "queues", "budgets"]
VISIBLE = {"overview": SECTIONS, "lock": SECTIONS[:2], "read": SECTIONS[2:]}
OTHER_RIGHTS = ["write", "spend", "results", "admin"]


def command(*arguments):
    return subprocess.run([binary(), *arguments], capture_output=True, text=True, timeout=LIMIT)


@contextmanager
def started(*arguments):
    """The URL that a command prints."""
    with subprocess.Popen([binary(), *arguments], stdout=subprocess.PIPE, text=True) as process:
        try:
            url = process.stdout.readline().strip()
            assert url, "the command has failed"
            yield url
        finally:
            process.kill()


def opened(*options):
    return started("overview", "--open", "--no-browser", *options)


def token_of(name):
    return f"0123456789abcdef-{name}"


def ask(url, token, path="overview", method="GET", **request):
    headers = {"authorization": f"Bearer {token}"} if token else {}
    url = httpx.URL(url).join(f"/v1/{path}")
    return httpx.request(method, url, headers=headers, timeout=LIMIT, trust_env=False, **request)


def texts(page, selector):
    """The text of each element that matches and is displayed, even if it is empty."""
    # A locator takes two calls, and the page could replace its rows between them.
    script = "css => [...document.querySelectorAll(css)].filter(it => it.checkVisibility()).map(it => it.innerText)"
    return page.evaluate(script, selector)


def enter(page, selector, text):
    page.fill(selector, text)
    page.keyboard.press("Enter")


def set_visibility(page, state):
    """Tells the page what a browser would. Playwright keeps a page visible even in a minimized window."""
    script = """state => {
        Object.defineProperty(document, "visibilityState", { value: state, configurable: true });
        Object.defineProperty(document, "hidden", { value: state === "hidden", configurable: true });
        document.dispatchEvent(new Event("visibilitychange", { bubbles: true }));
    }"""
    page.evaluate(script, state)


def rows(page, section):
    return [row.split("\t") for row in texts(page, f"#{section} tbody tr")]


@contextmanager
def work(url, prefix="", token=None):
    """Fills every section. Each text that a user chooses begins with `prefix`."""
    with ExitStack() as stack:
        rf = stack.enter_context(redfence.Client(url, token=token, name=f"{prefix}backend"))
        other = stack.enter_context(redfence.Client(url, token=token, name=f"{prefix}reviewer"))
        tasks, budget, lock = rf.tasks(f"{prefix}reviews"), rf.budget(f"{prefix}tokens"), f"{prefix}app.py"
        tasks.add(f"{prefix}broken", "secret", max_attempts=1)
        tasks.claim("worker").give_back(error=f"{prefix}not a PDF")
        tasks.add(f"{prefix}begun", "secret")
        stack.enter_context(tasks.claim(f"{prefix}tester", 300))
        tasks.add(f"{prefix}later", "secret")
        assert take_priority(rf, f"{prefix}plan")
        budget.open(900)
        budget.reserve(100).settle(70)
        budget.reserve(200)
        stack.enter_context(rf.election(f"{prefix}planner", ttl=300).campaign(f"{prefix}host-1"))
        pool = stack.enter_context(ThreadPoolExecutor())
        stack.enter_context(rf.lock(lock, ttl=300, note=f"{prefix}fix login"))
        pool.submit(lambda: other.acquire(lock, wait=None, note=f"{prefix}rename").release())
        eventually(lambda: waiters(rf, lock))
        yield


@pytest.fixture
def shared(tmp_path):
    with redfence.shared(directory=tmp_path) as rf:
        yield rf


@pytest.fixture
def link(shared, tmp_path):
    with opened(f"--shared={tmp_path}") as url:
        yield url


@pytest.fixture
def own_nodes(stack):
    """Three Redis nodes by their URLs."""
    nodes = {node.url: node for node in (Node(stack) for _ in range(3))}
    command("init", f"--nodes={','.join(nodes)}").check_returncode()
    return nodes


@pytest.fixture(scope="module")
def guarded(tmp_path_factory):
    """A server with work under a/ and b/, and for each right a client that is confined to a/."""
    clients = [{"name": right, "prefix": "a/", "rights": [right]} for right in [*VISIBLE, *OTHER_RIGHTS]]
    clients.append({"name": "team", "rights": ["lock", "read", "write"]})
    tokens = tmp_path_factory.mktemp("guarded") / "tokens.json"
    tokens.write_text(json.dumps([{**client, "token": token_of(client["name"])} for client in clients]))
    with started("serve", "--embedded=3", "--listen=127.0.0.1:0", f"--tokens={tokens}") as url:
        with work(url, "a/", token_of("team")), work(url, "b/", token_of("team")):
            yield url


@pytest.mark.parametrize("p", ["", "<img src=x>&lt;\"'"], ids=["plain", "markup"])
def test_the_page_shows_work_as_text_and_follows_it(page, shared, link, p):
    page.goto(link)
    eventually(lambda: texts(page, "h2 small") == ["none"] * 5)
    assert "token" not in page.evaluate("location.href")
    with work(shared.url, p):
        eventually(lambda: "none" not in texts(page, "h2 small") and rows(page, "locks")[0][-1])
        [[*lock, held, left, waiter]] = rows(page, "locks")
        assert lock == [f"{p}app.py", f"{p}backend", f"{p}fix login"]
        assert re.fullmatch(r"\d+ s", held) and re.fullmatch(r"\d+ (s|min)", left)
        assert f"{p}reviewer" in waiter and f"{p}rename" in waiter
        assert rows(page, "leaders") == [[f"{p}planner", f"{p}host-1", ANY, ANY, ""]]
        eventually(lambda: rows(page, "queues") == [[f"{p}reviews", "2", "1", "0", "1"]])
        assert rows(page, "tasks") == [
            [f"{p}reviews", f"{p}begun", "claimed", ANY, f"{p}tester", "1", ""],
            [f"{p}reviews", f"{p}broken", "dead", ANY, "", "1", f"{p}not a PDF"],
            [f"{p}reviews", f"{p}later", "waiting", ANY, "", "0", ""],
        ]
        assert all(re.fullmatch(r"\d+ s", age) for _, _, _, age, *_ in rows(page, "tasks"))
        eventually(lambda: rows(page, "budgets") == [[f"{p}tokens", "900", "70", "200", "630"]])
        assert texts(page, "#health li") == ["locks", ANY, "store"]
        assert not texts(page, ".bad, #problem, td *")
    eventually(lambda: not rows(page, "locks") + rows(page, "leaders") and len(rows(page, "tasks")) == 2)


def test_a_failing_task_is_shown_ahead_of_a_long_queue(page, shared, link):
    tasks = shared.tasks("summaries")
    for number in range(120):
        tasks.add(f"q{number}")
    with pytest.raises(RuntimeError), tasks.claim("worker"):
        raise RuntimeError("unknown model")
    page.goto(link)
    failing = ["summaries", "q0", "waiting", ANY, "", "1", "RuntimeError: unknown model"]
    eventually(lambda: rows(page, "tasks")[:1] == [failing])
    assert texts(page, "#tasks small") == ["100 of 120"]


def test_the_filter_finds_the_lock_of_an_mcp_agent(page, shared, link, tmp_path):
    with shared.lock("other", ttl=300), agent(f"--shared={tmp_path}", "--ttl=5m") as one:
        one.call("lock_acquire", resource="app.py", purpose="fix: login", agent="R&D")
        page.goto(link)
        eventually(lambda: len(rows(page, "locks")) == 2)
        enter(page, "#filter", "R&D")
        eventually(lambda: rows(page, "locks") == [["app.py", "R&D", "fix: login", ANY, ANY, ""]])


def test_a_hidden_page_sends_no_requests(page, link):
    page.goto(link)
    page.evaluate("() => { const send = fetch; sent = 0; fetch = (...request) => (sent++, send(...request)); }")
    set_visibility(page, "hidden")
    assert page.evaluate("sent = 0; new Promise(done => setTimeout(() => done(sent), 2 * INTERVAL_MS))") == 0
    set_visibility(page, "visible")
    eventually(lambda: page.evaluate("sent"))


def test_the_page_asks_for_a_token(page, guarded):
    page.goto(f"{guarded}/overview")
    eventually(lambda: texts(page, "#login"))
    assert not texts(page, "main, #problem")
    for token in ["wrong", token_of("spend")]:
        enter(page, "#token", token)
        refusal = ask(guarded, token).json()["detail"]
        eventually(lambda refusal=refusal: texts(page, "main, #problem") == [refusal])
    enter(page, "#token", token_of("lock"))
    eventually(lambda: texts(page, "#locks td:first-child") == ["a/app.py"])
    assert not texts(page, "#login, #problem")
    assert texts(page, "h2") == ["Locks 1", "Leaders 1"]


def test_without_a_quorum_the_page_does_not_say_that_no_lock_is_held(page, own_nodes):
    with opened(f"--nodes={','.join(own_nodes)}") as link:
        page.goto(link)
        eventually(lambda: texts(page, "#locks small") == ["none"])
        for node in own_nodes.values():
            node.cut()
        eventually(lambda: texts(page, "#locks small") == ["unknown"] and len(texts(page, "#health .bad")) == 4)


def test_a_stopped_server_is_shown_until_it_returns(page):
    with started("serve", "--embedded=3", "--listen=127.0.0.1:0") as url:
        page.goto(f"{url}/overview")
        eventually(lambda: texts(page, "main"))
    assert "does not answer" in eventually(lambda: texts(page, ".outdated #problem"))[0]
    with started("serve", "--embedded=3", f"--listen={url.removeprefix('http://')}"):
        eventually(lambda: not texts(page, ".outdated, #problem"))


def test_the_page_shows_a_held_key(page, shared, link):
    assert take_priority(shared, "plan")
    page.goto(link)
    eventually(lambda: rows(page, "held") == [["plan", "priority", ANY]])


def test_the_token_of_open_is_needed_and_allows_nothing_else(shared, link):
    shared.memory.write("k", "secret")
    url, token = link.split("#token=")
    assert url.startswith("http://127.0.0.1:")
    assert [ask(url, it).status_code for it in [None, "0" * 32, token]] == [401, 401, 200]
    assert ask(url, token, "leases", "POST", json={"resource": "r"}).status_code == 403
    assert ask(url, token, "memory/k", "PUT", content="1").status_code == 403
    for path in ["memory/k", "entries/k", "memory", "tasks/q/dead"]:
        assert ask(url, token, path).status_code == 403, path


@pytest.mark.parametrize("right", VISIBLE)
def test_a_right_and_a_prefix_limit_sections_and_totals(guarded, right):
    assert ask(guarded, token_of("team")).json()["totals"] == dict.fromkeys(SECTIONS, 2)
    response = ask(guarded, token_of(right))
    seen, sizes = response.json(), {section: int(section in VISIBLE[right]) for section in SECTIONS}
    assert seen["totals"] == {section: len(seen[section]) for section in SECTIONS} == sizes
    assert [row["key"] for row in seen["held_keys"]] == ["a/plan"] * sizes["queues"]
    assert "b/" not in response.text and "secret" not in response.text
    parts = {part["name"].split()[0] for part in seen["health"]}
    assert parts == {*["locks", "node"] * sizes["locks"], *["store"] * sizes["queues"]}
    assert not any(ask(guarded, token_of(right), params={"filter": "b/"}).json()["totals"].values())


@pytest.mark.parametrize("right", OTHER_RIGHTS)
def test_other_rights_show_nothing(guarded, right):
    assert ask(guarded, token_of(right)).status_code == 403


def test_the_tables_list_the_same_as_json(shared, tmp_path):
    with work(shared.url):
        seen = json.loads(command("overview", f"--shared={tmp_path}", "--json").stdout)
        tables = command("overview", f"--shared={tmp_path}").stdout
    [lock], [term], [queue], [budget] = (seen[section] for section in SECTIONS)
    [claim], [dead] = queue["claims"], queue["dead_tasks"]
    lines = [re.split(r" *\| *", line.strip("| ")) for line in re.sub(r"\d+ s\b", "TIME", tables).splitlines()]
    for row in [
        *([f"{part['name']}: ok"] for part in seen["health"]),
        [lock["name"], lock["agent"], lock["purpose"], "TIME", "TIME", *lock["waiters"]],
        [term["name"], term["purpose"], "TIME", "TIME"],
        [queue["name"], queue["open"], 1, 0, queue["dead"]],
        [claim["task"], queue["name"], "claimed", "TIME", claim["agent"], claim["attempts"], "TIME", "-"],
        [dead["task"], queue["name"], "dead", "TIME", "-", dead["attempts"], "-", "not a PDF"],
        ["later", queue["name"], "waiting", "TIME", "-", 0, "-", "-"],
        [budget[field] for field in ["name", "limit", "spent", "reserved", "available"]],
    ]:
        assert list(map(str, row)) in lines, tables


def test_nodes_that_are_down_are_named_and_the_store_stays_visible(own_nodes, tmp_path):
    nodes, store = f"--nodes={','.join(own_nodes)}", f"--store=sqlite:{tmp_path}/store"
    names, (first, second, _) = [url.replace("redis://", "node ") for url in own_nodes], own_nodes.values()
    with started("serve", nodes, store, "--listen=127.0.0.1:0") as url:
        ask(url, None, "leases", "POST", json={"resource": "r", "ttl_ms": 300_000}).raise_for_status()
        ask(url, None, "tasks/q", "POST", json={"task": "t", "payload": ""}).raise_for_status()
        eventually(lambda: ask(url, None, "locks/r").json()["held_on"] == 3)
    for node, status, failed, locks in [(first, 0, names[:1], 1), (second, 69, ["locks", *names[:2]], 0)]:
        node.cut()
        result = command("overview", nodes, store, "--json")
        seen = json.loads(result.stdout)
        assert [part["name"] for part in seen["health"] if part["problem"]] == failed
        assert (result.returncode, len(seen["locks"]), len(seen["queues"])) == (status, locks, 1)


def add_locks(node, prefix, count):
    """Writes keys and index entries as a grant does, which costs far less than as many acquisitions."""
    script = """for i = 1, tonumber(ARGV[2]) do
        local name = string.format('%s%05d', ARGV[1], i)
        redis.call('SET', name, ARGV[3], 'EX', 600)
        redis.call('ZADD', 'redfence:index:{redfence:node}', '0', name)
    end"""
    node.eval(script, 0, prefix, count, "a" * 32)


def test_of_20000_locks_100_are_sent_and_the_filter_finds_the_last(own_nodes):
    for node in own_nodes:
        with redis.Redis.from_url(node) as client:
            add_locks(client, "file-", 20_000)
    with opened(f"--nodes={','.join(own_nodes)}") as link:
        seen, found = (ask(*link.split("#token="), params={"filter": it}).json() for it in ["", "20000"])
    assert (len(seen["locks"]), seen["totals"]["locks"]) == (100, 20_000)
    assert [lock["name"] for lock in found["locks"]] == ["file-20000"]


def test_all_of_20000_locks_of_a_shared_server_are_counted(tmp_path):
    with opened(f"--shared={tmp_path}") as link, redis.Redis(unix_socket_path=f"{tmp_path}/node.socket") as node:
        for folder in range(20):
            add_locks(node, f"{folder}/", 1000)
        assert ask(*link.split("#token=")).json()["totals"]["locks"] == 20_000
