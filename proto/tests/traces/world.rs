//! Executes a history of sessions, optionally with nodes and a network.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

use redfence_proto::mutant::Mutants;
use redfence_proto::node::{NodeState, apply, join};
use redfence_proto::redlock::{AutoExtend, Config, Input, Mode, Operation, Output, Reply, Session};
use redfence_proto::rejoin::node::Node;
use redfence_proto::rejoin::{Settings, Step};
use redfence_proto::values::tally::MAX_NODES;
use redfence_proto::values::{Ending, Terms, Vote};
use redfence_proto::wait::retry::Backoff;
use redfence_proto::{Drift, NodeId, Owner, Quorum, Request, Round, Timestamp, Ttl};

use crate::pump::{Pump, settings};

/// The allowance of every history. It is that of the Redis page, and keeps the deadlines near round numbers.
pub(crate) const DRIFT: Drift = Drift { rate_ppm: 10_000, fixed: Duration::from_millis(2) };

/// The output of an input line, or why that line is invalid.
pub(crate) type Lines = Result<Vec<String>, String>;

/// The state of one history. A session is named by a capital letter, `A` by default.
#[derive(Default)]
pub(crate) struct World {
    now: Timestamp,
    clients: BTreeMap<char, Client>,
    nodes: Vec<Node>,
    requests: BTreeMap<(char, usize), Vec<(Round, Operation)>>,
    replies: BTreeMap<(usize, char), Vec<(Round, Reply)>>,
}

struct Client {
    config: Config,
    session: Session,
    /// The requests to each node that have neither been answered nor timed out.
    pending: BTreeMap<usize, Vec<Round>>,
}

impl World {
    /// Executes one input line.
    pub(crate) fn execute_line(&mut self, line: &str) -> Lines {
        let words: Vec<&str> = line.split_whitespace().collect();
        let (name, words) = match words.split_first() {
            Some((first, rest)) if is_name(first) && !rest.is_empty() => (first.chars().next(), rest),
            _ => (None, &words[..]),
        };
        let name = name.unwrap_or('A');
        let Some((command, rest)) = words.split_first() else { return Err("an empty line".into()) };
        match (*command, rest) {
            ("nodes", counters) => self.make_nodes(counters),
            ("start", options) => self.start(name, options, |config, hint, now, out| {
                Session::new(config, owner(name), hint, now, out)
            }),
            ("renew" | "check" | "end" | "break", [holder, options @ ..]) if is_name(holder) => {
                let owner = owner(parse(holder)?);
                self.start(name, options, |config, _, now, out| match *command {
                    "renew" => Session::renew(config, owner, now, out),
                    "check" => Session::check(config, owner, now, out),
                    "end" => Session::end(config, owner, Ending::Released, now, out),
                    _ => Session::end(config, owner, Ending::Broken, now, out),
                })
            }
            ("reply", [node, answer @ ..]) => {
                let (round, reply) = parse_reply(answer)?;
                let node = NodeId::new(parse(node)?);
                self.input(name, Input::Reply { node, round, reply })
            }
            ("wake", [at]) => {
                self.advance_to(parse_duration(at)?)?;
                self.input(name, Input::Wake)
            }
            ("wake", []) => self.fire_timer(name),
            ("extend", [ttl]) => self.input(name, Input::Extend { ttl: parse_ttl(ttl)? }),
            ("release", []) => self.input(name, Input::Release),
            ("at", [at]) => self.advance_to(parse_duration(at)?).map(|()| Vec::new()),
            ("timer", []) => Ok(vec![self.timer(name)?.map_or("none".into(), |at| at.to_string())]),
            ("trip", [route]) => self.for_each_on_route(route, |world, client, node| {
                let mut lines = world.deliver_request(client, node)?;
                lines.extend(world.deliver_reply(node, client)?);
                Ok(lines)
            }),
            ("deliver", [route]) if route.starts_with(|c: char| c.is_ascii_digit()) => self
                .for_each_on_route(&reversed(route)?, |world, client, node| {
                    world.deliver_reply(node, client)
                }),
            ("deliver", [route]) => self.for_each_on_route(route, Self::deliver_request),
            ("lose", [route]) if route.starts_with(|c: char| c.is_ascii_digit()) => self
                .for_each_on_route(&reversed(route)?, |world, client, node| {
                    take_first(world.replies.get_mut(&(node, client))).map(|_| Vec::new())
                }),
            ("lose", [route]) => self.for_each_on_route(route, |world, client, node| {
                take_first(world.requests.get_mut(&(client, node))).map(|_| Vec::new())
            }),
            ("overtake", [route]) if route.starts_with(|c: char| c.is_ascii_digit()) => self
                .for_each_on_route(&reversed(route)?, |world, client, node| {
                    move_last_to_front(world.replies.get_mut(&(node, client)))
                }),
            ("overtake", [route]) => self.for_each_on_route(route, |world, client, node| {
                move_last_to_front(world.requests.get_mut(&(client, node)))
            }),
            ("timeout", [route]) => self.for_each_on_route(route, Self::time_out),
            ("expire", [node]) => self.at_node(node, |node| node.state.expire()),
            ("wipe", [node]) => self.at_node(node, |node| *node = Node::default()),
            ("restart", [node]) => self.at_node(node, |Node { state, .. }| {
                (state.restarted, state.lock) = (true, None);
                let _ = join(state, Request::Handshake { longest: Ttl::MIN }, Mutants::NONE);
            }),
            ("rejoin", [epoch]) => self.rejoin(parse(epoch)?),
            ("admit", [node, options @ ..]) => self.admit(node, options),
            ("node", [node]) => self.at_node(node, |_| {}),
            _ => Err(format!("`{line}` is no line of this language")),
        }
    }

    /// `nodes 2 0 empty` creates two voters in epoch 1, with the counters 2 and 0, and a non-voting node.
    fn make_nodes(&mut self, counters: &[&str]) -> Lines {
        let node = |word: &&str| match *word {
            "empty" => Ok(NodeState::default()),
            counter => parse(counter).map(|floor| NodeState::member(1, floor)),
        };
        self.nodes = counters.iter().map(node).map(|state| state.map(Node::new)).collect::<Result<_, _>>()?;
        Ok(Vec::new())
    }

    /// `start ttl=10s nodes=3 hint=0 mode=classic node-timeout=2s every=3s slack=200ms max-hold=1m
    /// rounds=3`;
    /// all but `ttl` may be left out.
    fn start(
        &mut self,
        name: char,
        options: &[&str],
        begin: impl FnOnce(&Config, u64, Timestamp, &mut Vec<Output>) -> Session,
    ) -> Lines {
        let mut options = Options::of(options)?;
        let nodes = options.take("nodes", parse::<usize>)?;
        let nodes = nodes.unwrap_or(if self.nodes.is_empty() { 3 } else { self.nodes.len() });
        let mode = options.take("mode", |word| match word {
            "classic" => Ok(Mode::Classic),
            "fenced" => Ok(Mode::Fenced),
            _ => Err(format!("`{word}` is no mode")),
        })?;
        let ttl = options.take("ttl", parse_ttl)?.ok_or("a start needs ttl=")?;
        let every = options.take("every", parse_duration)?;
        let max_hold = options.take("max-hold", parse_duration)?;
        let extend = match (every, max_hold) {
            (None, None) => None,
            (every, max_hold) => Some(AutoExtend {
                interval: every.unwrap_or(ttl.as_duration()),
                max_hold: max_hold.unwrap_or(Duration::MAX),
            }),
        };
        let config = Config {
            quorum: Quorum::of(nodes),
            mode: mode.unwrap_or_default(),
            ttl,
            drift: DRIFT,
            node_timeout: options.take("node-timeout", parse_duration)?.unwrap_or(Duration::from_secs(2)),
            extend,
            extend_slack: options.take("slack", parse_duration)?.unwrap_or_default(),
            release_backoff: Backoff { initial: Duration::from_millis(100), max: Duration::from_secs(1) },
            release_rounds: options.take("rounds", parse)?.unwrap_or(3),
            mutants: Mutants::NONE,
        };
        let hint = options.take("hint", parse)?.unwrap_or(0);
        options.end()?;
        let mut outputs = Vec::new();
        let session = begin(&config, hint, self.now, &mut outputs);
        self.clients.insert(name, Client { config, session, pending: BTreeMap::new() });
        Ok(self.apply_outputs(name, &outputs))
    }

    fn input(&mut self, name: char, input: Input) -> Lines {
        let client = self.clients.get_mut(&name).ok_or_else(|| format!("{name} has not started"))?;
        let done = client.session.is_done();
        let mut outputs = Vec::new();
        client.session.handle(&client.config, self.now, input, &mut outputs);
        let ended = !done && client.session.is_done();
        let mut lines = self.apply_outputs(name, &outputs);
        if ended {
            lines.push(self.labelled(name, "done"));
        }
        Ok(lines)
    }

    fn timer(&self, name: char) -> Result<Option<Timestamp>, String> {
        let client = self.clients.get(&name).ok_or_else(|| format!("{name} has not started"))?;
        Ok(client.session.poll_timeout(&client.config))
    }

    /// Advances the time to the session's timer, and fires it.
    fn fire_timer(&mut self, name: char) -> Lines {
        let Some(at) = self.timer(name)? else { return Ok(vec![self.labelled(name, "waits for nothing")]) };
        let at = at.max(self.now);
        self.advance_to(at.since(Timestamp::ORIGIN))?;
        let mut lines = vec![format!("at {at}")];
        lines.extend(self.input(name, Input::Wake)?);
        Ok(lines)
    }

    fn advance_to(&mut self, since_origin: Duration) -> Result<(), String> {
        let to = Timestamp::ORIGIN + since_origin;
        if to < self.now {
            return Err(format!("{to} is over, it is {}", self.now));
        }
        let millis = to.as_micros() / 1_000 - self.now.as_micros() / 1_000;
        self.nodes.iter_mut().for_each(|node| node.advance(millis));
        self.now = to;
        Ok(())
    }

    /// Queues the requests among the outputs, and returns all outputs as text.
    fn apply_outputs(&mut self, name: char, outputs: &[Output]) -> Vec<String> {
        let mut lines = Vec::new();
        for output in outputs {
            lines.push(self.labelled(name, &output.to_string()));
            let Output::Send { to, round, operation } = *output else { continue };
            let client = self.clients.get_mut(&name).expect("a session that has started");
            for node in to.iter().map(NodeId::index).filter(|&node| node < self.nodes.len()) {
                self.requests.entry((name, node)).or_default().push((round, operation));
                client.pending.entry(node).or_default().push(round);
            }
        }
        lines
    }

    /// Prefixes a line with the session's name, if the history has nodes.
    fn labelled(&self, name: char, text: &str) -> String {
        if self.nodes.is_empty() { text.to_owned() } else { format!("{name} {text}") }
    }

    /// Calls `step` for each node of a route such as `A->0,1`.
    fn for_each_on_route(&mut self, route: &str, step: impl Fn(&mut Self, char, usize) -> Lines) -> Lines {
        let (client, nodes) = route.split_once("->").ok_or_else(|| format!("`{route}` is no route"))?;
        let client = client.chars().next().filter(|_| is_name(client)).ok_or("a route needs a session")?;
        let mut lines = Vec::new();
        for node in nodes.split(',') {
            lines.extend(step(self, client, parse(node)?)?);
        }
        Ok(lines)
    }

    /// The oldest request in flight reaches the node.
    fn deliver_request(&mut self, client: char, node: usize) -> Lines {
        let (round, operation) = take_first(self.requests.get_mut(&(client, node)))?;
        let state = self.nodes.get_mut(node).ok_or_else(|| format!("there is no node {node}"))?;
        let (reply, text) = match apply(state, operation, Mutants::NONE) {
            Ok(reply) => (reply, reply.to_string()),
            Err(obstacle) => (Reply::Refused, format!("refused: {obstacle}")),
        };
        self.replies.entry((node, client)).or_default().push((round, reply));
        Ok(vec![format!("{node} {operation}: {text}")])
    }

    /// The oldest reply in flight reaches the session.
    fn deliver_reply(&mut self, node: usize, name: char) -> Lines {
        let (round, reply) = take_first(self.replies.get_mut(&(node, name)))?;
        if let Some(pending) = self.clients.get_mut(&name).and_then(|client| client.pending.get_mut(&node)) {
            pending.iter().position(|&asked| asked == round).map(|at| pending.remove(at));
        }
        self.input(name, Input::Reply { node: NodeId::new(node), round, reply })
    }

    /// Times out the oldest request to this node. Messages in flight can still be delivered.
    fn time_out(&mut self, name: char, node: usize) -> Lines {
        let client = self.clients.get_mut(&name).ok_or_else(|| format!("{name} has not started"))?;
        let round = take_first(client.pending.get_mut(&node))?;
        self.input(name, Input::Reply { node: NodeId::new(node), round, reply: Reply::Unknown })
    }

    fn at_node(&mut self, index: &str, change: impl Fn(&mut Node)) -> Lines {
        let node =
            self.nodes.get_mut(parse::<usize>(index)?).ok_or_else(|| format!("there is no node {index}"))?;
        change(node);
        let mut parts = vec![format!("{index} {}", node.state)];
        let tombstone = |(owner, (ending, remaining_ttl)): (&Owner, &(Ending, u64))| {
            format!("{} {} {remaining_ttl}ms", owner.short(), ending.as_str())
        };
        parts.extend(node.tombstones.iter().map(tombstone));
        parts.extend((node.quarantine > 0).then(|| format!("quarantine {}ms", node.quarantine)));
        Ok(vec![parts.join("; ")])
    }

    /// One whole run of a rejoin, which takes no time.
    fn rejoin(&mut self, epoch: u64) -> Lines {
        let mut settings =
            Settings { exact_floor: true, places: Vec::new(), ..settings(self.nodes.len(), epoch) };
        settings.plan.longest = Ttl::MIN;
        settings.plan.drift = DRIFT;
        let mut pump = Pump::<MAX_NODES>::new(settings, self.now);
        while let Step::Ask(_) = pump.step {
            pump.exchange(|node, command| self.nodes[node].execute(command, 100, Mutants::NONE));
        }
        Ok(vec![pump.step.to_string()])
    }

    /// Claims and admits a non-voting node: `admit 0 epoch=1 floor=7`.
    fn admit(&mut self, node: &str, options: &[&str]) -> Lines {
        let mut options = Options::of(options)?;
        let epoch = options.take("epoch", parse)?.ok_or("an admission needs epoch=")?;
        let floor = options.take("floor", parse)?.ok_or("an admission needs floor=")?;
        options.end()?;
        self.at_node(node, |Node { state, .. }| {
            let _ = join(state, Request::Claim { epoch }, Mutants::NONE);
            let _ = join(state, Request::Admit { epoch, floor, terms: Terms::default() }, Mutants::NONE);
        })
    }
}

fn is_name(word: &str) -> bool {
    word.len() == 1 && word.starts_with(|c: char| c.is_ascii_uppercase())
}

/// The owner value of a session: `a1b2c3d4..` for `A`, and the letter for the others.
fn owner(name: char) -> Owner {
    if name == 'A' {
        Owner::from_bits(0xa1b2_c3d4 << 96)
    } else {
        Owner::from_bits(u128::from(u32::from(name) - u32::from('A')) + 0xA)
    }
}

fn take_first<T>(queue: Option<&mut Vec<T>>) -> Result<T, String> {
    match queue {
        Some(queue) if !queue.is_empty() => Ok(queue.remove(0)),
        _ => Err("nothing is on its way there".into()),
    }
}

fn move_last_to_front<T>(queue: Option<&mut Vec<T>>) -> Lines {
    let queue = queue.filter(|queue| queue.len() > 1).ok_or("there is nothing to overtake")?;
    queue.rotate_right(1);
    Ok(Vec::new())
}

fn reversed(route: &str) -> Result<String, String> {
    let (nodes, client) = route.split_once("->").ok_or_else(|| format!("`{route}` is no route"))?;
    Ok(format!("{client}->{nodes}"))
}

pub(crate) fn parse<T: FromStr>(word: &str) -> Result<T, String> {
    word.parse().map_err(|_| format!("`{word}` is not understood"))
}

/// Parses a duration such as `10s`, `250ms` or `1500us`.
pub(crate) fn parse_duration(word: &str) -> Result<Duration, String> {
    let unit = word.find(|c: char| !c.is_ascii_digit()).unwrap_or(word.len());
    let count = parse(&word[..unit])?;
    match &word[unit..] {
        "us" => Ok(Duration::from_micros(count)),
        "ms" => Ok(Duration::from_millis(count)),
        "s" => Ok(Duration::from_secs(count)),
        _ => Err(format!("`{word}` is no span of time")),
    }
}

fn parse_ttl(word: &str) -> Result<Ttl, String> {
    Ttl::from_duration(parse_duration(word)?).ok_or_else(|| format!("`{word}` is no TTL"))
}

/// Parses a round and a reply in their `Display` format, such as `grant vote 1/1` or `release not mine`.
fn parse_reply(words: &[&str]) -> Result<(Round, Reply), String> {
    let (round, reply) = match words {
        ["grant", reply @ ..] => (Round::Grant, reply),
        ["confirm", reply @ ..] => (Round::Confirm, reply),
        ["extend", round, reply @ ..] => (Round::Extend(parse(round)?), reply),
        ["restore", round, reply @ ..] => (Round::Restore(parse(round)?), reply),
        ["release", reply @ ..] => (Round::Release, reply),
        _ => return Err(format!("`{}` is no answer", words.join(" "))),
    };
    let (reply, epoch) = match reply {
        [reply @ .., "epoch", epoch] => (reply, Some(parse(epoch)?)),
        _ => (reply, None),
    };
    let millis = |word: &str| parse(word.trim_end_matches("ms"));
    let reply = match reply {
        ["vote"] => Reply::Vote(Vote::CLASSIC),
        ["vote", vote] => {
            let (counter, epoch) = vote.split_once('/').ok_or_else(|| format!("`{vote}` is no vote"))?;
            Reply::Vote(Vote { counter: parse(counter)?, epoch: parse(epoch)? })
        }
        ["held", remaining] => Reply::Held { remaining_ttl: millis(remaining)?, epoch },
        ["ended"] => Reply::Ended { remaining_ttl: None, epoch },
        ["ended", remaining] => Reply::Ended { remaining_ttl: Some(millis(remaining)?), epoch },
        ["taken", counter] => Reply::Taken { counter: parse(counter)? },
        ["not", "mine"] => Reply::NotMine,
        ["tombstone"] => Reply::Tombstone,
        ["no", "vote"] => Reply::NoVote,
        ["extended"] => Reply::Extended,
        ["released"] => Reply::Released,
        ["refused"] => Reply::Refused,
        ["unknown"] => Reply::Unknown,
        _ => return Err(format!("`{}` is no reply", reply.join(" "))),
    };
    Ok((round, reply))
}

/// `key=value` words, each to be taken once.
pub(crate) struct Options<'a>(BTreeMap<&'a str, &'a str>);

impl<'a> Options<'a> {
    pub(crate) fn of(words: &[&'a str]) -> Result<Self, String> {
        let pair = |word: &&'a str| word.split_once('=').ok_or_else(|| format!("`{word}` is not key=value"));
        words.iter().map(pair).collect::<Result<_, _>>().map(Self)
    }

    pub(crate) fn take<T>(
        &mut self,
        key: &str,
        read: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Option<T>, String> {
        self.0.remove(key).map(read).transpose()
    }

    pub(crate) fn end(self) -> Result<(), String> {
        match self.0.keys().next() {
            Some(key) => Err(format!("`{key}` is no option here")),
            None => Ok(()),
        }
    }
}
