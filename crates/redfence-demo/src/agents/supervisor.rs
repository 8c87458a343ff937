//! The supervisor: starts agents as processes, kills one and freezes one at the worst moment, and
//! adds up what they report.

use std::sync::Arc;
use std::time::Duration;

use redfence::lock::clock::Clock;
use tokio::process::Command;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::clock::Stopwatch;
use crate::range::OutOfRange;

use super::error::AgentsError;
use super::message::Message;
use super::pace::Pace;
use super::process::{EventSender, Process, ProcessEvent};
use super::report::AgentReport;

/// The largest number of agents.
pub const MAX_AGENTS: u32 = 64;

/// How long agents have to release what they hold after the run was stopped.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// The settings of a run.
#[derive(Clone, Debug)]
pub struct Supervisor {
    /// The number of concurrent agents.
    pub agents: u32,
    /// Documents to add: the kill comes after a quarter of them, the freeze after a half.
    pub documents: u64,
    /// Whether to kill an agent that holds a lock.
    pub kill: bool,
    /// Whether to freeze an agent that holds a lock, until another agent has its document.
    pub freeze: bool,
    /// TTL of the locks.
    pub ttl: Duration,
    /// How fast the agents work.
    pub pace: Pace,
    /// Measures how long an agent is frozen.
    pub clock: Arc<dyn Clock>,
}

/// What happens during a run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// This many documents are in the store.
    Written(u64),
    /// The supervisor killed an agent and started another in its place.
    Killed {
        /// The agent.
        name: String,
        /// The document that it was about to write.
        document: String,
        /// The token of its lock.
        token: u64,
        /// The name of the new agent.
        replacement: String,
    },
    /// The supervisor froze an agent.
    Frozen {
        /// The agent.
        name: String,
        /// The document that it was about to write.
        document: String,
        /// The token of its lock.
        token: u64,
    },
    /// The frozen agent continues: its lock has ended, and another agent has the document.
    Thawed {
        /// The agent.
        name: String,
        /// The agent that has the document now.
        by: String,
        /// The token of its lock.
        token: u64,
    },
    /// The store rejected a write.
    Rejected {
        /// The agent.
        name: String,
        /// The document.
        document: String,
        /// The token that was too small.
        token: u64,
    },
}

impl Supervisor {
    /// Starts the agents and waits until all work is done. `start` returns the command of one
    /// agent, by its name: a program that runs a [`Worker`](super::worker::Worker) with
    /// [`ControlChannel::to_supervisor`](super::channel::ControlChannel::to_supervisor).
    ///
    /// When this returns, with or without an error, none of its processes is left.
    ///
    /// # Errors
    /// [`AgentsError::Stopped`] after `stop`; settings that cannot work; an agent that failed.
    pub async fn run(
        &self,
        start: impl Fn(&str) -> Command,
        stop: &CancellationToken,
        on_event: impl FnMut(Event),
    ) -> Result<Vec<AgentReport>, AgentsError> {
        self.check()?;
        let (sender, mut events) = mpsc::unbounded_channel();
        let mut run = Run::new(self, start, on_event, sender);
        let result = tokio::select! {
            biased;
            () = stop.cancelled() => Err(AgentsError::Stopped),
            result = run.work(&mut events) => result,
        };
        if result.is_err() {
            run.terminate_all().await;
        }
        result.map(|()| run.agents.iter().map(Process::report).collect())
    }

    /// Rejects settings that cannot work, before any process is started.
    ///
    /// # Errors
    /// [`AgentsError::OutOfRange`], [`AgentsError::NoneToTakeOver`].
    pub fn check(&self) -> Result<(), AgentsError> {
        OutOfRange::check("agents", u64::from(self.agents), u64::from(MAX_AGENTS))?;
        match self.agents == 1 && self.freeze {
            true => Err(AgentsError::NoneToTakeOver),
            false => Ok(()),
        }
    }

    /// How long all agents may be silent before the run fails. It exceeds the time for which one agent works
    /// while all others wait for its document.
    fn max_silence(&self) -> Duration {
        Duration::from_secs(30) + 2 * (self.ttl + self.pace.claim)
    }
}

/// The frozen agent, and what it waits for.
#[derive(Debug)]
struct FrozenAgent {
    index: usize,
    document: String,
    /// When it was frozen: a TTL later its lock has certainly ended.
    since: Stopwatch,
    /// The agent that has acquired its document since, and the token of that lock.
    successor: Option<(String, u64)>,
}

impl FrozenAgent {
    /// How long until the agent may go on; `None` while no other agent has its document.
    fn thaw_in(&self, ttl: Duration) -> Option<Duration> {
        self.successor.as_ref().map(|_| ttl.saturating_sub(self.since.elapsed()))
    }
}

/// The supervisor's state during a run.
struct Run<'a, S, N> {
    supervisor: &'a Supervisor,
    start: S,
    on_event: N,
    sender: EventSender,
    agents: Vec<Process>,
    written: u64,
    kill_pending: bool,
    freeze_pending: bool,
    frozen: Option<FrozenAgent>,
}

impl<'a, S: Fn(&str) -> Command, N: FnMut(Event)> Run<'a, S, N> {
    fn new(supervisor: &'a Supervisor, start: S, on_event: N, sender: EventSender) -> Self {
        let kill_pending = supervisor.kill;
        let freeze_pending = supervisor.freeze;
        Self {
            supervisor,
            start,
            on_event,
            sender,
            agents: Vec::new(),
            written: 0,
            kill_pending,
            freeze_pending,
            frozen: None,
        }
    }

    async fn work(
        &mut self,
        events: &mut mpsc::UnboundedReceiver<(usize, ProcessEvent)>,
    ) -> Result<(), AgentsError> {
        for _ in 0..self.supervisor.agents {
            self.spawn()?;
        }
        while self.agents.iter().any(|agent| !agent.ended) {
            let thaw = self.frozen.as_ref().and_then(|frozen| frozen.thaw_in(self.supervisor.ttl));
            let max_silence = self.supervisor.max_silence();
            tokio::select! {
                biased;
                Some((index, event)) = events.recv() => self.handle(index, event).await?,
                () = tokio::time::sleep(thaw.unwrap_or_default()), if thaw.is_some() => self.thaw().await?,
                () = tokio::time::sleep(max_silence) => return Err(AgentsError::Silent(max_silence)),
            }
        }
        Ok(())
    }

    /// Starts one more agent; returns its name.
    fn spawn(&mut self) -> Result<String, AgentsError> {
        let index = self.agents.len();
        let name = format!("agent-{}", index + 1);
        let command = (self.start)(&name);
        self.agents.push(Process::start(command, &name, index, self.sender.clone())?);
        Ok(name)
    }

    async fn handle(&mut self, index: usize, event: ProcessEvent) -> Result<(), AgentsError> {
        let message = match event {
            ProcessEvent::Closed => return self.agents[index].wait().await,
            ProcessEvent::Message(message) => message,
        };
        self.agents[index].tally.count(&message);
        match message {
            Message::WriteRequest { document, token } => self.write_requested(index, document, token).await?,
            Message::Acquired { document, token } => self.acquired(index, &document, token),
            Message::Written { .. } => {
                self.written += 1;
                (self.on_event)(Event::Written(self.written));
            }
            Message::WriteRejected { document, token } => {
                let name = self.agents[index].name.clone();
                (self.on_event)(Event::Rejected { name, document, token });
            }
            Message::Conflicts { .. } | Message::Retries { .. } | Message::ReadRejected { .. } => {}
        }
        Ok(())
    }

    /// The worst moment for a fault: the agent has checked its lease and has not written yet.
    async fn write_requested(
        &mut self,
        index: usize,
        document: String,
        token: u64,
    ) -> Result<(), AgentsError> {
        let share = |of: u64| self.supervisor.documents / of;
        if self.kill_pending && self.written >= share(4) {
            return self.kill(index, document, token);
        }
        if self.freeze_pending && !self.kill_pending && self.written >= share(2) {
            return self.freeze(index, document, token).await;
        }
        self.agents[index].allow_write().await;
        Ok(())
    }

    fn kill(&mut self, index: usize, document: String, token: u64) -> Result<(), AgentsError> {
        self.kill_pending = false;
        let agent = &mut self.agents[index];
        agent.kill()?;
        agent.killed = true;
        let name = agent.name.clone();
        let replacement = self.spawn()?;
        (self.on_event)(Event::Killed { name, document, token, replacement });
        Ok(())
    }

    async fn freeze(&mut self, index: usize, document: String, token: u64) -> Result<(), AgentsError> {
        self.freeze_pending = false;
        let agent = &mut self.agents[index];
        agent.freeze().await?;
        agent.frozen = true;
        let name = agent.name.clone();
        let since = Stopwatch::start(&self.supervisor.clock);
        self.frozen = Some(FrozenAgent { index, document: document.clone(), since, successor: None });
        (self.on_event)(Event::Frozen { name, document, token });
        Ok(())
    }

    /// Remembers the new holder of the frozen agent's document.
    fn acquired(&mut self, index: usize, document: &str, token: u64) {
        let by = self.agents[index].name.clone();
        if let Some(frozen) = &mut self.frozen
            && frozen.index != index
            && frozen.document == document
        {
            frozen.successor = Some((by, token));
        }
    }

    /// Lets the frozen agent write, which is too late now.
    async fn thaw(&mut self) -> Result<(), AgentsError> {
        let Some(FrozenAgent { index, successor: Some((by, token)), .. }) = self.frozen.take() else {
            return Ok(());
        };
        let agent = &mut self.agents[index];
        agent.allow_write().await;
        agent.thaw()?;
        (self.on_event)(Event::Thawed { name: agent.name.clone(), by, token });
        Ok(())
    }

    /// Asks all agents to release their locks and exit, and kills those that remain after [`GRACE_PERIOD`].
    async fn terminate_all(&mut self) {
        if let Some(frozen) = self.frozen.take() {
            let _ = self.agents[frozen.index].thaw();
        }
        self.agents.iter_mut().for_each(Process::terminate);
        let stopwatch = Stopwatch::start(&self.supervisor.clock);
        for agent in self.agents.iter_mut().filter(|agent| !agent.ended) {
            let left = GRACE_PERIOD.saturating_sub(stopwatch.elapsed());
            if tokio::time::timeout(left, agent.wait()).await.is_err() {
                let _ = agent.kill();
                let _ = agent.wait().await;
            }
        }
    }
}
