//! The steps of the writers, of the editor and of the tool.

use std::collections::BTreeSet;

use redfence_proto::memory::file::{Event, Outcome, Step};

use super::directory::{Directory, Inode, Lines};
use super::settings::{Action, FileModel, Mutant, Timing};
use super::writer::Writer;

const FIRST_INODE: usize = 100;
const EDITOR_INODE: usize = 101;
pub(super) const TOOL_INODE: usize = 102;
pub(super) const EDITOR_LINE: Lines = 1 << 7;

/// The tool stashes one temporary file.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Tool {
    Idle,
    HasCopy { name: usize, lines: Option<Lines> },
    Done,
}

/// The directory and its writers.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct State {
    pub(super) directory: Directory,
    pub(super) writers: Vec<Writer>,
    tool: Tool,
    /// The inode that the editor has emptied. Its lines stand for those that the editor will write back.
    open_inode: Option<usize>,
    faults: u8,
    /// The lines that writers have reported as written, or as already there.
    pub(super) acknowledged: Lines,
    pub(super) has_editor_saved: bool,
    pub(super) applied_twice: bool,
    pub(super) was_fenced: bool,
}

const fn line_of(who: usize) -> Lines {
    1 << who
}

const fn can_act(timing: Timing, is_window: bool) -> bool {
    matches!((timing, is_window), (Timing::AnyTime, _) | (Timing::OutsideWindow, false))
}

impl State {
    pub(super) fn new(model: &FileModel) -> Self {
        Self {
            directory: Directory::new(FIRST_INODE),
            writers: (0..model.writers).map(|who| Writer::new(model, who)).collect(),
            tool: Tool::Idle,
            open_inode: None,
            faults: 0,
            acknowledged: 0,
            has_editor_saved: false,
            applied_twice: false,
            was_fenced: false,
        }
    }

    pub(super) fn actions(&self, model: &FileModel, actions: &mut Vec<Action>) {
        for who in 0..self.writers.len() {
            self.writer_actions(model, who, actions);
        }
        let is_window = self.writers.iter().any(|writer| writer.step() == Step::Rename);
        if self.open_inode.is_some() {
            actions.push(Action::Edit);
        } else if can_act(model.editor, is_window) && !self.has_editor_saved {
            actions.push(if model.saves_in_place { Action::Open } else { Action::Edit });
        }
        if model.tool != Timing::Absent {
            self.tool_actions(model, actions);
        }
    }

    fn writer_actions(&self, model: &FileModel, who: usize, actions: &mut Vec<Action>) {
        let writer = &self.writers[who];
        let step = writer.step();
        if writer.is_killed || matches!(step, Step::Done(_)) {
            return;
        }
        if writer.is_fencing(model) {
            actions.extend(self.other_names(who).map(|name| Action::Delete(who, name)));
        }
        if writer.must_check_name(model) {
            actions.push(Action::CheckName(who));
        } else if writer.must_delete.is_empty() {
            actions.push(Action::Perform(who));
        }
        if self.faults == model.faults {
            return;
        }
        actions.push(Action::Kill(who));
        // A failed discard leaves a file, as a kill does.
        if step != Step::Discard {
            actions.push(Action::Fault(who, Event::Failed));
        }
        if step == Step::Compute {
            actions.push(Action::Fault(who, Event::Kept));
        }
        // The temporary file cannot be reopened.
        if step == Step::SyncFile && model.saves_in_place {
            actions.push(Action::Fault(who, Event::Conflict));
        }
        if step == Step::Compare {
            actions.extend([Event::Conflict, Event::LeaseEnded].map(|event| Action::Fault(who, event)));
        }
    }

    fn tool_actions(&self, model: &FileModel, actions: &mut Vec<Action>) {
        let names = self.directory.temporaries.keys().copied();
        actions.extend(names.clone().map(Action::Remove));
        match self.tool {
            Tool::Idle => actions.extend(names.map(Action::Copy)),
            Tool::HasCopy { name, .. } => {
                let is_window =
                    self.writers.iter().any(|writer| writer.has_checked_name && writer.name == Some(name));
                actions.extend(can_act(model.tool, is_window).then_some(Action::Restore));
            }
            Tool::Done => {}
        }
    }

    pub(super) fn apply(&mut self, model: &FileModel, action: Action) {
        match action {
            Action::Perform(who) => {
                let event = self.perform(model, who);
                self.advance(model, who, event);
            }
            Action::CheckName(who) => self.check_name(model, who),
            Action::Fault(who, event) => {
                self.faults += 1;
                self.writers[who].is_kept |= event == Event::Kept;
                self.advance(model, who, event);
            }
            Action::Delete(_, name) | Action::Remove(name) => drop(self.unlink(name)),
            Action::Kill(who) => {
                self.faults += 1;
                self.writers[who].is_killed = true;
            }
            Action::Open => self.open_inode = Some(self.directory.file),
            Action::Edit if model.saves_in_place => {
                let open = self.open_inode.take().and_then(|inode| self.directory.inodes.get_mut(&inode));
                if let Some(inode) = open {
                    inode.lines = inode.lines.map(|lines| lines | EDITOR_LINE);
                }
                self.has_editor_saved = true;
            }
            Action::Edit => {
                let lines = self.directory.read().map(|lines| lines | EDITOR_LINE);
                self.directory.inodes.insert(EDITOR_INODE, Inode { lines, is_synced: true });
                self.directory.replace_file(EDITOR_INODE);
                self.has_editor_saved = true;
            }
            Action::Copy(name) => {
                let inode = self.directory.temporaries[&name];
                self.tool = Tool::HasCopy { name, lines: self.directory.inodes[&inode].lines };
            }
            Action::Restore => self.restore(),
        }
        let is_open =
            |inode| self.writers.iter().any(|writer| writer.name.is_some() && writer.inode == inode);
        self.directory.retain_open(is_open);
    }

    fn perform(&mut self, model: &FileModel, who: usize) -> Event {
        let Writer { inode, name, read, .. } = self.writers[who];
        let is_open = self.open_inode == Some(self.directory.file);
        let content = if is_open { Some(0) } else { self.directory.read() };
        let in_place = model.has_mutant(Mutant::NoTemporary);
        let written = if in_place { self.directory.file } else { inode };
        match self.writers[who].step() {
            Step::Acquire => self.acquire(who),
            Step::Read | Step::Compare if is_open && !model.has_mutant(Mutant::ReadsOpenFile) => {
                return Event::Conflict;
            }
            Step::Read => self.writers[who].read = Some(content.unwrap_or(0)),
            Step::Compute if in_place => drop(self.directory.inodes.insert(written, Inode::default())),
            Step::Create => return self.create(model, who),
            Step::Write => {
                let read = read.expect("a write follows a read");
                self.applied_twice |= read & line_of(who) != 0;
                self.directory
                    .inodes
                    .insert(written, Inode { lines: Some(read | line_of(who)), is_synced: false });
                self.directory
                    .temporaries
                    .extend(name.zip(model.has_mutant(Mutant::Reopens).then_some(inode)));
            }
            Step::SyncFile if !model.has_mutant(Mutant::NoFileSync) => {
                self.directory.inodes.entry(written).or_default().is_synced = true;
            }
            Step::Compare if content != read && self.writers[who].compares(model) => return Event::Conflict,
            Step::Rename => return self.rename(who),
            Step::SyncDirectory if !model.has_mutant(Mutant::NoDirectorySync) => self.directory.sync(),
            Step::Discard if !model.has_mutant(Mutant::NoDiscard) => {
                name.and_then(|name| self.unlink(name));
            }
            _ => {}
        }
        Event::Ready
    }

    fn acquire(&mut self, who: usize) {
        let killed = self.writers.iter().filter(|writer| writer.is_killed);
        let leftovers = killed.filter_map(|writer| writer.name).collect();
        let renaming = self.writers.iter().filter(|writer| writer.step() == Step::Rename);
        let predecessors = renaming.map(|writer| writer.inode).collect();
        let writer = &mut self.writers[who];
        writer.leftovers = leftovers;
        writer.predecessors = predecessors;
        writer.holds_lock = true;
    }

    fn create(&mut self, model: &FileModel, who: usize) -> Event {
        let inode = self.writers[who].inode;
        let name = if model.has_mutant(Mutant::RepeatedName) { inode % 2 } else { inode };
        if self.directory.temporaries.contains_key(&name) {
            return Event::Failed;
        }
        self.directory.temporaries.insert(name, inode);
        self.directory.inodes.insert(inode, Inode::default());
        self.writers[who].name = Some(name);
        Event::Ready
    }

    fn check_name(&mut self, model: &FileModel, who: usize) {
        let writer = &mut self.writers[who];
        let name = writer.name.expect("a rename follows a creation");
        writer.has_checked_name = self.directory.temporaries.get(&name) == Some(&writer.inode);
        if !writer.has_checked_name {
            self.was_fenced = true;
            self.advance(model, who, Event::Conflict);
        }
    }

    fn rename(&mut self, who: usize) -> Event {
        let name = self.writers[who].name.expect("a rename follows a creation");
        let Some(inode) = self.unlink(name) else {
            self.was_fenced = true;
            return Event::Conflict;
        };
        self.directory.replace_file(inode);
        self.writers[who].has_renamed = true;
        for other in &mut self.writers {
            other.has_missed_write |= other.read.is_some() && other.predecessors.contains(&inode);
        }
        Event::Ready
    }

    fn restore(&mut self) {
        let Tool::HasCopy { name, lines } = self.tool else { unreachable!("the tool has a copy") };
        self.unlink(name);
        self.directory.temporaries.insert(name, TOOL_INODE);
        self.directory.inodes.insert(TOOL_INODE, Inode { lines, is_synced: false });
        self.tool = Tool::Done;
    }

    fn unlink(&mut self, name: usize) -> Option<usize> {
        for writer in &mut self.writers {
            writer.must_delete.remove(&name);
        }
        self.directory.temporaries.remove(&name)
    }

    /// Passes the event to the machine. Releases and pauses concern nobody else, and are performed at once.
    fn advance(&mut self, model: &FileModel, who: usize, event: Event) {
        let others = self.other_names(who).collect();
        let writer = &mut self.writers[who];
        if writer.step() == Step::Discard {
            writer.name = None;
        }
        writer.has_checked_name = false;
        writer.update.handle(event);
        writer.must_delete = if writer.is_fencing(model) { others } else { BTreeSet::new() };
        let read = writer.read.unwrap_or(0);
        match writer.step() {
            Step::Release => {
                writer.holds_lock = false;
                self.advance(model, who, Event::Ready);
            }
            Step::Pause { .. } => {
                writer.inode += model.writers;
                writer.end_attempt();
                self.advance(model, who, Event::Ready);
            }
            // The attempt is not forgotten, since a property watches its predecessors.
            Step::Done(Outcome::Kept) => self.acknowledged |= read,
            Step::Done(Outcome::Applied) => {
                self.acknowledged |= read | line_of(who);
                writer.end_attempt();
            }
            Step::Done(_) => writer.end_attempt(),
            _ => {}
        }
    }

    fn other_names(&self, who: usize) -> impl Iterator<Item = usize> {
        let own = self.writers[who].name;
        self.directory.temporaries.keys().copied().filter(move |name| Some(*name) != own)
    }
}
