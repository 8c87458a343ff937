//! The statements of the debate between Kleppmann and antirez, with the scenarios that decide them.

/// One statement, and what the model says about it.
#[derive(Debug)]
pub struct Statement {
    /// The statement, after its number.
    pub text: &'static str,
    /// Who makes it.
    pub source: &'static str,
    /// Whether it is true, and under which condition.
    pub result: &'static str,
    /// The names of the scenarios that show this.
    pub scenarios: &'static [&'static str],
}

/// The explorer shows these, and `explore report` writes them into the manual.
pub const STATEMENTS: &[Statement] = &[
    Statement {
        text: "C1 A pause during acquisition creates two holders.",
        source: "Kleppmann",
        result: "Only if the client's clock also stops; otherwise it rejects the late replies.",
        scenarios: &["s8p-honest-clock", "s8-stopped-clock"],
    },
    Statement {
        text: "C2 A pause after the check causes a stale write.",
        source: "Both",
        result: "Confirmed; fencing prevents it.",
        scenarios: &["s10-pause-after-check", "s10-pause-after-check-repaired"],
    },
    Statement {
        text: "C3 A node's clock jump creates two holders.",
        source: "Kleppmann",
        result: "Confirmed.",
        scenarios: &["s1-clock-jump"],
    },
    Statement {
        text: "C4 An empty restart creates two holders, unless delayed.",
        source: "Redis",
        result: "Confirmed, also with extensions.",
        scenarios: &["s3-empty-restart", "s3-empty-restart-repaired", "s5-extension"],
    },
    Statement {
        text: "C5 The delay itself needs a good clock.",
        source: "Kleppmann",
        result: "Confirmed.",
        scenarios: &["s5-delayed-restart-jump"],
    },
    Statement {
        text: "C6 Bounded clock-rate error is enough.",
        source: "antirez",
        result: "Confirmed, if the allowance covers node and client error combined.",
        scenarios: &["s2-rate-drift", "s2-rate-drift-repaired", "s2-both-drift", "s2-both-drift-repaired"],
    },
    Statement {
        text: "C7 A random token with compare-and-set is enough.",
        source: "antirez",
        result: "No update is lost, but an older holder can write last.",
        scenarios: &["f6-claim-without-order"],
    },
    Statement {
        text: "C8 Fencing tokens make the lock safe.",
        source: "Kleppmann",
        result: "Only if reads are fenced too, as his conclusion advises.",
        scenarios: &["fact4-fence-on-writes", "fact5-fence"],
    },
    Statement {
        text: "C9 Counters on several nodes diverge.",
        source: "Kleppmann",
        result: "Confirmed; writing back to a majority fixes it while nodes keep their data.",
        scenarios: &[
            "f3-no-write-back",
            "fact3-tokens",
            "fact6-empty-node-votes",
            "fact6-waiting-does-not-help",
        ],
    },
    Statement {
        text: "C10 A store that checks tokens can also issue them.",
        source: "antirez",
        result: "No update is lost, but a paused holder can overtake its successor, unless it checks the lock again after the draw.",
        scenarios: &[
            "store-tokens",
            "store-tokens-pause",
            "store-tokens-checked",
            "store-tokens-checked-jump",
            "store-tokens-asked",
        ],
    },
];
