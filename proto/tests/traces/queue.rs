//! Executes the history of one queued acquisition. The history supplies the service's replies.

use std::time::Duration;

use redfence_proto::mutant::Mutants;
use redfence_proto::queue::{Config, Enqueued, Fault, Input, Liveness, Output, QueuedAcquisition, WaitMode};
use redfence_proto::redlock::AutoExtend;
use redfence_proto::wait::retry::Backoff;
use redfence_proto::{FencingToken, Timestamp};

use crate::world::{Lines, Options, parse, parse_duration};

/// The state of one history.
#[derive(Default)]
pub(crate) struct QueueWorld {
    now: Timestamp,
    machine: Option<(Config, QueuedAcquisition)>,
}

impl QueueWorld {
    /// Executes one input line.
    pub(crate) fn execute_line(&mut self, line: &str) -> Lines {
        let words: Vec<&str> = line.split_whitespace().collect();
        let Some((command, rest)) = words.split_first() else { return Err("an empty line".into()) };
        match (*command, rest) {
            ("enter", [liveness, options @ ..]) => self.enter(liveness, options),
            ("entered", answer) => self.input(Input::Entered(parse_entered(answer)?)),
            ("turn", answer) => self.input(Input::Turn(parse_result(answer)?)),
            ("renewed", [asked, answer @ ..]) => {
                let (asked, answer) = (parse_time(asked)?, parse_result(answer)?);
                self.input(Input::Renewed { asked, answer })
            }
            ("gone", []) => self.input(Input::Gone),
            ("left", ["absent"]) => self.input(Input::Left(Ok(false))),
            ("left", answer) => self.input(Input::Left(parse_result(answer)?.map(|()| true))),
            ("wake", [at]) => {
                self.advance_to(parse_time(at)?)?;
                self.input(Input::Wake)
            }
            ("wake", []) => {
                let Some(at) = self.timer()? else { return Ok(vec!["waits for nothing".into()]) };
                self.advance_to(at)?;
                let mut lines = vec![format!("at {at}")];
                lines.extend(self.input(Input::Wake)?);
                Ok(lines)
            }
            ("extend", [ttl]) => self.input(Input::Extend { ttl: parse_duration(ttl)? }),
            ("release", []) => self.input(Input::Release),
            ("keep", []) => self.input(Input::Keep),
            ("at", [at]) => self.advance_to(parse_time(at)?).map(|()| Vec::new()),
            ("timer", []) => Ok(vec![self.timer()?.map_or("none".into(), |at| at.to_string())]),
            _ => Err(format!("`{line}` is no line of this language")),
        }
    }

    /// `enter lease wait=no until=5s every=3s max-hold=1m`: all but the liveness may be left out.
    fn enter(&mut self, liveness: &str, options: &[&str]) -> Lines {
        let mut options = Options::of(options)?;
        let wait = options.take("wait", |word| match word {
            "no" => Ok(WaitMode::OnlyIfFree),
            _ => Err(format!("`{word}` is no way to wait")),
        })?;
        let every = options.take("every", parse_duration)?;
        let max_hold = options.take("max-hold", parse_duration)?;
        let config = Config {
            wait: wait.unwrap_or(WaitMode::Queue),
            until: options.take("until", parse_time)?,
            extend: every.map(|every| AutoExtend {
                interval: every,
                max_hold: max_hold.unwrap_or(Duration::from_secs(3_600)),
            }),
            liveness: match liveness {
                "lease" => Liveness::Lease,
                "session" => Liveness::Session,
                _ => return Err(format!("`{liveness}` keeps nothing alive")),
            },
            drift: crate::world::DRIFT,
            retry: Backoff { initial: Duration::from_millis(50), max: Duration::from_secs(5) },
            leave_rounds: 3,
            watch_after: Duration::from_millis(100),
            mutants: Mutants::NONE,
        };
        options.end()?;
        let mut outputs = Vec::new();
        self.machine = Some((config, QueuedAcquisition::new(&config, self.now, &mut outputs)));
        Ok(outputs.iter().map(Output::to_string).collect())
    }

    fn input(&mut self, input: Input) -> Lines {
        let (config, machine) = self.machine.as_mut().ok_or("nobody has entered")?;
        let done = machine.is_done();
        let mut outputs = Vec::new();
        machine.handle(config, self.now, input, &mut outputs);
        let mut lines: Vec<String> = outputs.iter().map(Output::to_string).collect();
        if !done && machine.is_done() {
            lines.push("done".into());
        }
        Ok(lines)
    }

    fn timer(&self) -> Result<Option<Timestamp>, String> {
        let (config, machine) = self.machine.as_ref().ok_or("nobody has entered")?;
        Ok(machine.poll_timeout(config))
    }

    fn advance_to(&mut self, to: Timestamp) -> Result<(), String> {
        if to < self.now {
            return Err(format!("{to} is over, it is {}", self.now));
        }
        self.now = to;
        Ok(())
    }
}

fn parse_time(word: &str) -> Result<Timestamp, String> {
    Ok(Timestamp::ORIGIN + parse_duration(word)?)
}

/// Parses `first 7 10s`, `behind 7 10s`, `busy`, `gone` or `failed`.
fn parse_entered(words: &[&str]) -> Result<Result<Option<Enqueued>, Fault>, String> {
    let entry = |first, token, ttl| {
        Ok(Ok(Some(Enqueued {
            token: FencingToken::from_wire(parse(token)?),
            granted: parse_duration(ttl)?,
            first,
        })))
    };
    match words {
        ["first", token, ttl] => entry(true, token, ttl),
        ["behind", token, ttl] => entry(false, token, ttl),
        ["busy"] => Ok(Ok(None)),
        [] => Err("an answer is missing".into()),
        words => parse_result(words).map(|answer| answer.map(|()| None)),
    }
}

/// Parses `gone`, `failed`, or no word for success.
fn parse_result(words: &[&str]) -> Result<Result<(), Fault>, String> {
    match words {
        [] => Ok(Ok(())),
        ["gone"] => Ok(Err(Fault::Gone)),
        ["failed"] => Ok(Err(Fault::Failed)),
        _ => Err(format!("`{}` is no answer", words.join(" "))),
    }
}
