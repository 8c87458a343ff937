//! Runs the SMT solvers as child processes.

use std::fmt;
use std::path::Path;
use std::process::{Command, Stdio};

/// An SMT solver.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Prover {
    /// z3, which also finds models of quantified formulas.
    Z3,
    /// cvc5, which shares no code with z3 and so confirms its proofs independently.
    Cvc5,
}

/// A solver's result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The formula has no model, which proves an obligation.
    Unsat,
    /// The formula has a model, which refutes an obligation.
    Sat,
    /// The solver gave up or timed out.
    Unknown,
}

impl Prover {
    /// All supported solvers.
    pub const ALL: [Self; 2] = [Self::Z3, Self::Cvc5];

    /// The program's name.
    pub const fn program(self) -> &'static str {
        match self {
            Self::Z3 => "z3",
            Self::Cvc5 => "cvc5",
        }
    }

    /// The solver's version, or the reason why it cannot be run.
    pub fn version(self) -> Result<String, String> {
        let program = self.program();
        if !cfg!(unix) {
            return Err(format!("{program} runs under a limit of CPU time, which needs Linux or macOS"));
        }
        let output =
            Command::new(program).arg("--version").stdin(Stdio::null()).output().map_err(|error| {
                format!("{program} cannot be run ({error}): install it (Debian: z3 cvc5)")
            })?;
        if !output.status.success() {
            return Err(format!("{program} --version ends with {}", output.status));
        }
        let text = String::from_utf8_lossy(&output.stdout);
        let line = text.lines().next().unwrap_or_default();
        Ok(line.trim_start_matches("This is ").split(" - ").next().unwrap_or_default().to_owned())
    }

    /// How many queries one process should solve. Starting z3 costs as much as a proof, whereas cvc5 is
    /// slower after a `(reset)` than in a new process.
    pub const fn batch(self) -> usize {
        match self {
            Self::Z3 => 64,
            Self::Cvc5 => 1,
        }
    }

    /// Solves the `count` queries in a file, within `seconds` of CPU time in total. Fails if the solver reports an
    /// error.
    pub fn ask(self, file: &Path, count: usize, seconds: u32) -> Result<Vec<Verdict>, String> {
        // The solvers' own limits count real time, so a busy machine would fail the proof.
        let mut command = Command::new("sh");
        command.arg("-c").arg(format!("ulimit -t {seconds} && exec \"$@\"")).args(["sh", self.program()]);
        if self == Self::Cvc5 {
            command.arg("--full-saturate-quant");
        }
        let output = command.arg(file).stdin(Stdio::null()).output().map_err(|error| error.to_string())?;
        let text = String::from_utf8_lossy(&output.stdout);
        let stderr = String::from_utf8_lossy(&output.stderr);
        let failure = || format!("{self} on {}: {text}{stderr}", file.display());
        let verdict = |line| match line {
            "unsat" => Ok(Verdict::Unsat),
            "sat" => Ok(Verdict::Sat),
            "unknown" => Ok(Verdict::Unknown),
            _ => Err(failure()),
        };
        let mut verdicts = text.lines().map(verdict).collect::<Result<Vec<_>, _>>()?;
        let was_killed = output.status.code().is_none();
        if was_killed {
            verdicts.resize(count, Verdict::Unknown);
        }
        if verdicts.len() == count { Ok(verdicts) } else { Err(failure()) }
    }
}

impl fmt::Display for Prover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.program())
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unsat => "unsat",
            Self::Sat => "sat",
            Self::Unknown => "unknown",
        })
    }
}
