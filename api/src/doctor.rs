//! What `quorate doctor` finds: `POST /v1/cluster/doctor`.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::words::words;

/// The answer to `POST /v1/cluster/doctor`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct Findings {
    /// The errors, and then the warnings. Empty if the doctor finds nothing.
    pub findings: Vec<Finding>,
}

words! {
    /// How urgent a finding is.
    Severity {
        /// Something is broken.
        Error = "error",
        /// The cluster works, but is at risk.
        Warning = "warning",
    }
}

/// Something that is wrong, and what to do about it. The texts put commands between backticks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Finding {
    /// A stable name for scripts, such as `no_primary`.
    pub code: String,
    /// Whether something is broken, or only at risk.
    pub severity: Severity,
    /// What is wrong, in one line.
    pub title: String,
    /// The observations that show it.
    pub evidence: Vec<String>,
    /// The usual causes.
    pub cause: String,
    /// What to do.
    pub fix: String,
    /// Complete command lines that carry out the fix; absent if they are not known.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub commands: Vec<String>,
}

impl Finding {
    /// Creates a finding whose other fields are empty.
    pub fn new(code: impl Into<String>, severity: Severity, title: impl Into<String>) -> Self {
        let (evidence, cause, fix, commands) = Default::default();
        Self { code: code.into(), severity, title: title.into(), evidence, cause, fix, commands }
    }
}

/// The lines that `quorate doctor` prints.
impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const NEXT_LINE: &str = "\n            ";
        let Self { code, severity, title, evidence, cause, fix, commands } = self;
        let (severity, evidence) = (severity.as_str(), evidence.join(NEXT_LINE));
        write!(
            f,
            "{severity}: {title} [{code}]\n  evidence: {evidence}\n  cause:    {cause}\n  fix:      {fix}"
        )?;
        commands.iter().try_for_each(|command| write!(f, "{NEXT_LINE}{command}"))
    }
}
